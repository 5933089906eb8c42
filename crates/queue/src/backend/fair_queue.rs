//! Chooses the next delivery to lease. Each function has a lane, and lanes are served round-robin. Once no lane can take a
//! permit within its share, the function with the fewest leases fills the slots of its instances, or borrows an idle permit.
//! A function sees the permits that others have borrowed as free, so it need not wait for their deliveries to finish.

use std::collections::{HashMap, VecDeque};

use protocol::Space;

use super::lane::{Lane, LaneKey, LaneKind, Usage};
use super::{Capacity, Permits, Slots};

/// The maximum distance from the front at which a returned item is reinserted. Only items that were leased together can
/// overtake each other.
const RETURN_DEPTH_MAX: usize = 1_024;

/// Items of type `T` by function, oldest first, and the number of leases of each function.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    lanes: HashMap<LaneKey, Lane<T>>,
    /// Non-empty lanes, in round-robin order.
    order: VecDeque<LaneKey>,
    /// Totals by space.
    spaces: HashMap<Space, SpaceUsage>,
    /// The leases of all lanes.
    leased: usize,
    /// The borrowed permits of all lanes.
    borrowed: usize,
    /// The leases of all lanes that hold no permit.
    without_permit: usize,
}

#[derive(Debug, Default)]
struct SpaceUsage {
    leased: usize,
    without_permit: usize,
    held: Usage,
}

/// What allows a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Grant {
    Share,
    Loan,
    Slot,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            lanes: HashMap::new(),
            order: VecDeque::new(),
            spaces: HashMap::new(),
            leased: 0,
            borrowed: 0,
            without_permit: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// The number and the size of a function's waiting deliveries.
    pub(super) fn usage(&self, key: &LaneKey) -> Usage {
        self.lanes
            .get(key)
            .map(|lane| lane.held)
            .unwrap_or_default()
    }

    /// Counts one more waiting delivery. Its item is pushed now, or when its pause ends.
    pub(super) fn reserve(&mut self, key: &LaneKey, bytes: usize) {
        self.lane(key).held.add(bytes);
        change_space(&mut self.spaces, &key.space, |usage| usage.held.add(bytes));
    }

    /// The number and the size of a space's waiting deliveries.
    pub(super) fn usage_of(&self, space: &Space) -> Usage {
        let usage = self.spaces.get(space);
        usage.map(|usage| usage.held).unwrap_or_default()
    }

    /// The number of waiting deliveries of a space.
    pub(super) fn waiting_of(&self, space: &Space) -> usize {
        self.usage_of(space).len
    }

    /// Releases the capacity of a waiting delivery that has no item in its lane.
    pub(super) fn release(&mut self, key: &LaneKey, bytes: usize) {
        self.lane(key).held.remove(bytes);
        change_space(&mut self.spaces, &key.space, |usage| {
            usage.held.remove(bytes);
        });
        self.forget_if_empty(key);
    }

    /// Returns the interned key of a lane, so that its users share the same strings.
    pub(super) fn shared(&self, key: &LaneKey) -> LaneKey {
        let entry = self.lanes.get_key_value(key);
        entry.map_or(key, |(shared, _)| shared).clone()
    }

    /// The number of items, counted in the lanes.
    pub(super) fn len(&self) -> usize {
        self.lanes.values().map(|lane| lane.items.len()).sum()
    }

    /// Appends an item to its lane.
    pub(super) fn push(&mut self, key: &LaneKey, item: T) {
        let lane = self.lane(key);
        lane.items.push_back(item);
        if lane.items.len() == 1 {
            self.order.push_back(key.clone());
        }
    }

    /// Returns an item to the front of its lane, behind those that are older.
    pub(super) fn put_back(&mut self, key: &LaneKey, item: T, is_older: impl Fn(&T) -> bool) {
        let lane = self.lane(key);
        if lane.is_first_stuck {
            return self.push(key, item);
        }
        let front = lane.items.iter().take(RETURN_DEPTH_MAX);
        let place = front.take_while(|other| is_older(other)).count();
        lane.items.insert(place, item);
        if lane.items.len() == 1 {
            self.order.push_back(key.clone());
        }
    }

    /// Whether the deliveries of a lane keep failing.
    pub(super) fn is_failing(&self, key: &LaneKey) -> bool {
        self.lanes.get(key).is_some_and(Lane::is_failing)
    }

    /// The sum of `usage` over all lanes, and over those of a space.
    pub(super) fn sum(
        &self,
        space: &Space,
        usage: impl Fn(&LaneKey, &Lane<T>) -> Option<Usage>,
    ) -> (Usage, Usage) {
        let mut all = Usage::default();
        let mut of_space = Usage::default();
        for (key, lane) in &self.lanes {
            let Some(usage) = usage(key, lane) else {
                continue;
            };
            all = all.plus(usage);
            if key.space == *space {
                of_space = of_space.plus(usage);
            }
        }
        (all, of_space)
    }

    /// The earliest time at which a paused, non-empty lane resumes.
    pub(super) fn next_resume(&self) -> Option<u64> {
        let waiting = self.lanes.values().filter(|lane| !lane.items.is_empty());
        waiting.filter_map(Lane::paused_until).min()
    }

    /// Takes the oldest item of the next eligible lane. Also returns whether the item may wait for a limit.
    pub(super) fn take(
        &mut self,
        permits: Permits,
        slots: &dyn Slots,
        now: u64,
        bytes: impl Fn(&T) -> usize,
    ) -> Option<(T, bool)> {
        let (key, grant) = if let Some(key) = self.next_within_share(permits, slots, now) {
            (key, Grant::Share)
        } else if let Some(key) = self.next_with_free_slot(permits, slots, now) {
            (key, Grant::Slot)
        } else {
            (self.next_borrower(permits, slots, now)?, Grant::Loan)
        };
        let lane = self.lanes.get_mut(&key)?;
        let item = lane.items.pop_front()?;
        let may_wait = lane.may_next_wait();
        lane.leased += 1;
        self.leased += 1;
        let borrowed = usize::from(grant == Grant::Loan);
        lane.borrowed += borrowed;
        self.borrowed += borrowed;
        let without_permit = usize::from(grant == Grant::Slot);
        lane.without_permit += without_permit;
        self.without_permit += without_permit;
        let bytes = bytes(&item);
        lane.held.remove(bytes);
        change_space(&mut self.spaces, &key.space, |usage| {
            usage.leased += 1;
            usage.without_permit += without_permit;
            usage.held.remove(bytes);
        });
        if !lane.items.is_empty() {
            self.order.push_back(key);
        }
        Some((item, may_wait))
    }

    /// Ends a lease. A lane returns the permits of its share last, whichever delivery has finished.
    pub(super) fn end_lease(&mut self, key: &LaneKey, is_started: bool) {
        let lane = self.lane(key);
        let without_permit = lane.without_permit.min(1);
        let borrowed = lane.borrowed.min(1 - without_permit);
        lane.without_permit -= without_permit;
        lane.borrowed -= borrowed;
        lane.started -= usize::from(is_started);
        lane.leased -= 1;
        self.leased -= 1;
        self.without_permit -= without_permit;
        self.borrowed -= borrowed;
        change_space(&mut self.spaces, &key.space, |usage| {
            usage.leased -= 1;
            usage.without_permit -= without_permit;
        });
        self.forget_if_empty(key);
    }

    /// Whether the node's own limits allow more leases. If they do not, another node could run the waiting deliveries sooner.
    pub(super) fn can_lease_more(&self, permits: Permits) -> bool {
        let all = self.without_permit;
        self.after_return(permits, 0).free > 0
            && permits.allow_another_without_permit(all, all, all)
    }

    /// Removes the first item of a lane for which `test` is true.
    pub(super) fn remove(&mut self, key: &LaneKey, test: impl Fn(&T) -> bool) -> Option<T> {
        let items = &mut self.lanes.get_mut(key)?.items;
        let item = items.remove(items.iter().position(test)?);
        if items.is_empty() {
            self.order.retain(|turn| turn != key);
        }
        item
    }

    /// The bytes of memory that the items take.
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        let items = self.lanes.values().map(|lane| lane.items.capacity());
        items.sum::<usize>() * size_of::<T>()
    }

    pub(super) fn lane(&mut self, key: &LaneKey) -> &mut Lane<T> {
        // The lane usually exists, and cloning its key costs two atomic increments.
        if !self.lanes.contains_key(key) {
            self.lanes.insert(key.clone(), Lane::default());
        }
        self.lanes.get_mut(key).expect("it was inserted above")
    }

    /// Removes the next lane that may take a permit within its share from the round-robin order.
    fn next_within_share(
        &mut self,
        permits: Permits,
        slots: &dyn Slots,
        now: u64,
    ) -> Option<LaneKey> {
        for _ in 0..self.order.len() {
            let key = self.order.pop_front()?;
            let yields = self.yields(&key);
            let lane = self.lanes.get_mut(&key);
            let Some(lane) = lane.filter(|lane| !lane.items.is_empty()) else {
                continue;
            };
            lane.end_pause_if_due(now);
            let lane = &self.lanes[&key];
            let of_space = self.spaces.get(&key.space).map_or(0, |usage| usage.leased);
            let permits = self.after_return(permits, self.borrowed - lane.borrowed);
            if lane.is_open(now)
                && !yields
                && permits.is_within_share(lane.leased)
                && permits.allow_another_of_space(of_space)
                && self.has_use_for_lease(&key, lane, slots)
            {
                return Some(key);
            }
            self.order.push_back(key);
        }
        None
    }

    /// Removes the lane that may lease without a permit from the round-robin order.
    fn next_with_free_slot(
        &mut self,
        permits: Permits,
        slots: &dyn Slots,
        now: u64,
    ) -> Option<LaneKey> {
        let (_, place) = self.least_used_lane(now, |key, lane| {
            let Capacity::Instances(leases_max) = slots.of(&key.space, &key.function_id) else {
                return None;
            };
            let of_space = self.spaces.get(&key.space)?.without_permit;
            permits
                .allow_another_without_permit(self.without_permit, of_space, lane.without_permit)
                .then_some(leases_max)
        })?;
        self.order.remove(place)
    }

    /// Removes the lane that may borrow a permit from the round-robin order.
    fn next_borrower(&mut self, permits: Permits, slots: &dyn Slots, now: u64) -> Option<LaneKey> {
        if !permits.allow_another_loan(self.borrowed) {
            return None;
        }
        let (used, place) =
            self.least_used_lane(now, |key, _| match slots.of(&key.space, &key.function_id) {
                Capacity::Remote(leases_max) => Some(leases_max),
                Capacity::Unknown | Capacity::Instances(_) => None,
            })?;
        // Other borrowers give up what they hold beyond an equal part.
        let surplus = |lane: &Lane<T>| lane.borrowed.min(lane.leased.saturating_sub(used + 1));
        let returned = || self.lanes.values().map(surplus).sum::<usize>();
        if !permits.can_lend() && !self.after_return(permits, returned()).can_lend() {
            return None;
        }
        self.order.remove(place)
    }

    /// Finds the lane that may exceed its share next, among those whose functions have fewer leases than `leases_max`. Returns
    /// that number of leases, and the lane's index in the round-robin order.
    ///
    /// The function with the fewest leases goes first. If functions took turns instead, the one with the longest deliveries would
    /// collect everything that is idle.
    fn least_used_lane(
        &self,
        now: u64,
        leases_max: impl Fn(&LaneKey, &Lane<T>) -> Option<usize>,
    ) -> Option<(usize, usize)> {
        let candidates = self.order.iter().enumerate().filter_map(|(place, key)| {
            let lane = self.lanes.get(key).filter(|lane| {
                LaneKind::USING_SLOTS.contains(&key.kind)
                    && lane.is_open(now)
                    && !lane.is_failing()
                    && !self.yields(key)
            })?;
            let leases_max = leases_max(key, lane)?;
            let used = self.slots_used(key);
            (used < leases_max).then_some((used, place))
        });
        candidates.min()
    }

    /// The permits as they will be once this many borrowed ones have returned. Leases without a permit do not reduce them.
    fn after_return(&self, permits: Permits, returned: usize) -> Permits {
        let beyond_total = match permits.free {
            0 => self.leased.saturating_sub(permits.total),
            _ => 0,
        };
        Permits {
            free: (permits.free + self.without_permit + returned).saturating_sub(beyond_total),
            ..permits
        }
    }

    /// Whether another lease would soon get a slot. Otherwise it would only hold a permit, while another node could run it.
    fn has_use_for_lease(&self, key: &LaneKey, lane: &Lane<T>, slots: &dyn Slots) -> bool {
        if !LaneKind::USING_SLOTS.contains(&key.kind) || lane.may_lease_beyond_slots() {
            return true;
        }
        match slots.of(&key.space, &key.function_id) {
            Capacity::Unknown => true,
            Capacity::Remote(leases_max) | Capacity::Instances(leases_max) => {
                self.slots_used(key) < leases_max
            }
        }
    }

    /// The leases that occupy or wait for a slot of this lane's function, in all of its lanes.
    fn slots_used(&self, key: &LaneKey) -> usize {
        let mut key = key.clone();
        let leased = LaneKind::USING_SLOTS.map(|kind| {
            key.kind = kind;
            self.lanes.get(&key).map_or(0, |lane| lane.leased)
        });
        leased.iter().sum()
    }

    /// Whether this lane of new workflows must yield to running ones. A workflow that no node accepts does not block
    /// new ones.
    fn yields(&self, key: &LaneKey) -> bool {
        key.kind == LaneKind::NewWorkflows
            && self
                .lanes
                .get(&key.with_kind(LaneKind::Workflows))
                .is_some_and(|begun| !begun.items.is_empty() && !begun.is_first_stuck)
    }

    fn forget_if_empty(&mut self, key: &LaneKey) {
        if self
            .lanes
            .get(key)
            .is_some_and(|lane| lane.leased == 0 && lane.held.len == 0)
        {
            self.lanes.remove(key);
        }
    }
}

/// Updates a space's totals, and removes them once they are zero.
fn change_space(
    spaces: &mut HashMap<Space, SpaceUsage>,
    space: &Space,
    change: impl FnOnce(&mut SpaceUsage),
) {
    let usage = spaces.entry(space.clone()).or_default();
    change(usage);
    if usage.leased == 0 && usage.held.len == 0 {
        spaces.remove(space);
    }
}

#[cfg(test)]
mod tests;
