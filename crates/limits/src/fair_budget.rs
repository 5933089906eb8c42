//! A resource of one node that functions share, such as its calls in flight. See docs/adr/0033.

use std::fmt;
use std::hash::{BuildHasher, Hash};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use foldhash::quality::RandomState;

/// A budget has four rows of counters: two for groups and two for members. With this length, two names have both of their
/// counters in common with a probability of 1 in 16 million.
const ROW_LEN: usize = 4096;

/// A member that holds the whole capacity would have to leave this part of it free.
const MEMBER_DIVISOR: u128 = 8;
/// The same for a group. It is much smaller, because it also applies to the members that hold nothing.
const GROUP_DIVISOR: u128 = 32;

/// While at most this part of the capacity is in use, only the total is counted, which keeps the warm path cheap.
const UNCOUNTED_DIVISOR: u64 = 16;

/// Seeded at random, so that nobody can choose a name that has the counters of another.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

/// A capacity of which a holder must leave more free the more it holds. When it runs short, the largest holder is therefore
/// rejected first. A lone holder can use about 85%.
///
/// Holders are counted in a count-min sketch, which needs no lock, allocation or cleanup.
pub struct FairBudget {
    capacity: u64,
    total: AtomicU64,
    counters: Box<[AtomicU64]>,
}

/// A member of a group, such as a function of a space. Both are counted, so that a group gains little from having many members.
#[derive(Debug, Clone, Copy)]
pub struct Holder {
    group: [usize; 2],
    member: [usize; 2],
}

/// A part of a [`FairBudget`], which is given back on drop.
#[derive(Debug)]
pub struct Share {
    budget: Arc<FairBudget>,
    amount: u64,
    /// The holder whose counters include the amount.
    holder: Option<Holder>,
}

/// Why a budget rejects a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// The whole capacity is in use.
    Capacity,
    /// The rest is reserved for those that hold less.
    Share,
}

impl FairBudget {
    pub fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self {
            capacity,
            total: AtomicU64::new(0),
            counters: (0..4 * ROW_LEN).map(|_| AtomicU64::new(0)).collect(),
        })
    }

    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// The part of the capacity that nobody holds.
    pub fn free(&self) -> u64 {
        self.capacity
            .saturating_sub(self.total.load(Ordering::Relaxed))
    }

    /// Takes an amount. Without a holder, only the capacity limits it.
    ///
    /// # Errors
    /// Fails if the amount is not free, or is reserved for others.
    pub fn take(self: &Arc<Self>, holder: Option<Holder>, amount: u64) -> Result<Share, Shortage> {
        let total = self.total.fetch_add(amount, Ordering::Relaxed) + amount;
        let mut share = Share {
            budget: Arc::clone(self),
            amount,
            holder: None,
        };
        if total > self.capacity {
            return Err(Shortage::Capacity);
        }
        share.transfer(holder)?;
        Ok(share)
    }

    /// Whether a holder has a part of the budget, and could not take this amount in addition.
    pub fn is_exhausted_by(&self, holder: Holder, amount: u64) -> bool {
        self.held(holder.member) > 0 && self.free() < self.reserve(holder).saturating_add(amount)
    }

    /// What a holder must leave free. It grows with the square root of what is held: in proportion, each further function
    /// that hangs would take seven eighths of the rest.
    fn reserve(&self, holder: Holder) -> u64 {
        let root = |counters| (u128::from(self.held(counters)) * u128::from(self.capacity)).isqrt();
        let reserve =
            root(holder.member).div_ceil(MEMBER_DIVISOR) + root(holder.group) / GROUP_DIVISOR;
        u64::try_from(reserve).unwrap_or(u64::MAX)
    }

    fn held(&self, counters: [usize; 2]) -> u64 {
        let [first, second] = counters.map(|index| self.counters[index].load(Ordering::Relaxed));
        first.min(second)
    }

    fn counters_of(&self, holder: Holder) -> impl Iterator<Item = &AtomicU64> {
        let indexes = holder.group.into_iter().chain(holder.member);
        indexes.map(|index| &self.counters[index])
    }
}

impl fmt::Debug for FairBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FairBudget")
            .field("capacity", &self.capacity)
            .field("total", &self.total)
            .finish_non_exhaustive()
    }
}

impl Holder {
    pub fn new(group: impl Hash, member: impl Hash) -> Self {
        let group = HASHER.hash_one(group);
        let member = HASHER.hash_one((group, member));
        let index = |row: usize, hash: u64| {
            let [low, high, ..] = hash.to_le_bytes();
            row * ROW_LEN + usize::from(u16::from_le_bytes([low, high])) % ROW_LEN
        };
        Self {
            group: [index(0, group), index(1, group >> 32)],
            member: [index(2, member), index(3, member >> 32)],
        }
    }
}

impl Share {
    /// Counts the share for another holder, or for nobody.
    ///
    /// # Errors
    /// Fails if the holder may take no more. The share then counts for nobody.
    pub fn transfer(&mut self, holder: Option<Holder>) -> Result<(), Shortage> {
        self.remove_holder();
        let Some(holder) = holder else {
            return Ok(());
        };
        let budget = &*self.budget;
        let free = budget.free();
        if budget.capacity - free <= budget.capacity / UNCOUNTED_DIVISOR {
            return Ok(());
        }
        if free < budget.reserve(holder) {
            return Err(Shortage::Share);
        }
        for counter in budget.counters_of(holder) {
            counter.fetch_add(self.amount, Ordering::Relaxed);
        }
        self.holder = Some(holder);
        Ok(())
    }

    fn remove_holder(&mut self) {
        if let Some(holder) = self.holder.take() {
            for counter in self.budget.counters_of(holder) {
                counter.fetch_sub(self.amount, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.remove_holder();
        self.budget.total.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the holders take turns until all are rejected, and returns the shares of each.
    fn fill(budget: &Arc<FairBudget>, holders: &[(&str, u32)]) -> Vec<Vec<Share>> {
        let mut held: Vec<Vec<Share>> = holders.iter().map(|_| Vec::new()).collect();
        loop {
            let free = budget.free();
            for (shares, (group, member)) in held.iter_mut().zip(holders) {
                shares.extend(budget.take(Some(Holder::new(group, member)), 1));
            }
            if budget.free() == free {
                return held;
            }
        }
    }

    fn available(budget: &Arc<FairBudget>, group: &str, member: u32) -> usize {
        fill(budget, &[(group, member)])[0].len()
    }

    #[test]
    fn lone_holder_gets_most_and_gives_everything_back() {
        for (capacity, expected) in [(1, 1), (8, 7), (64, 55), (2048, 1762)] {
            let budget = FairBudget::new(capacity);
            assert_eq!(available(&budget, "shop", 0), expected);
            assert_eq!(budget.free(), capacity);
            let mut counters = budget.counters.iter();
            assert!(counters.all(|counter| counter.load(Ordering::Relaxed) == 0));
        }
    }

    #[test]
    fn holders_that_take_all_they_can_leave_some_for_a_neighbour() {
        let many: Vec<_> = (0..20).map(|member| ("shop", member)).collect();
        // The holders of a stage fill the budget together, after those of the stage before.
        let cases = [
            (vec![vec![("shop", 0)]], 150, 180),
            (vec![vec![("shop", 0), ("blog", 0)]], 100, 120),
            (vec![vec![("shop", 0)], vec![("blog", 0)]], 14, 45),
            (vec![vec![("shop", 0)], vec![("shop", 1)]], 30, 65),
            (vec![many], 20, 55),
        ];
        for (stages, same_group_min, other_group_min) in cases {
            let budget = FairBudget::new(2048);
            let _held: Vec<_> = stages.iter().map(|stage| fill(&budget, stage)).collect();
            let available = ["shop", "wiki"].map(|group| available(&budget, group, 99));
            assert!(
                available[0] >= same_group_min && available[1] >= other_group_min,
                "{stages:?}: {available:?}"
            );
        }
    }

    #[test]
    fn busy_holder_is_admitted_while_a_larger_one_is_rejected() {
        let budget = FairBudget::new(2048);
        let take = |member| budget.take(Some(Holder::new("shop", member)), 1);
        let _busy: Vec<_> = (0..500).map(|_| take(1_u32).unwrap()).collect();
        let _hanging = fill(&budget, &[("shop", 0)]);
        assert_eq!(take(0).unwrap_err(), Shortage::Share);
        assert!(available(&budget, "shop", 1) >= 75);
    }

    #[test]
    fn transferred_share_counts_only_for_its_new_holder() {
        let budget = FairBudget::new(100);
        let [first, second] = ["first", "second"].map(|name| Holder::new(name, ()));
        let mut share = budget.take(Some(first), 100).unwrap();
        assert_eq!(budget.take(None, 1).unwrap_err(), Shortage::Capacity);
        share.transfer(Some(second)).unwrap();
        let exhausted = [first, second].map(|holder| budget.is_exhausted_by(holder, 1));
        assert_eq!(exhausted, [false, true]);
    }
}
