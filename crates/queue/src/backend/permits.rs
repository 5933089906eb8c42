//! The rules by which functions and spaces share a node's permits. See docs/adr/0012.

use protocol::{FunctionId, Space};

/// For each permit, this many deliveries may run without one. That bounds their memory and connections.
const LEASES_PER_PERMIT: usize = 40;

/// The number of a node's permits, and how many of them no delivery uses.
///
/// Every function has a *share* of the permits, which shrinks as more functions are busy. Its [`Capacity`] decides how it
/// can exceed that share. A `total` of 0 lets nothing start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permits {
    /// `total` minus all running deliveries, including those without a permit, or 0 if there are more of them.
    pub free: usize,
    pub total: usize,
}

/// How many deliveries a function can run at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capacity {
    /// The function is limited to its share.
    Unknown,
    /// A webhook or cloud function *borrows* idle permits up to this number of leases. Another function that needs such a
    /// permit gets it at once, while the borrower's delivery runs to its end.
    Remote(usize),
    /// The function's instances can have this many slots in the whole cluster. Beyond its share, it needs no permits to
    /// use them.
    Instances(usize),
}

/// Tells a queue how many deliveries each function can run at once.
pub trait Slots: Sync {
    /// Returns a function's capacity, beyond which it leases only a few deliveries that wait.
    ///
    /// Runs under the queue's lock, so it must be cheap and must not call the queue.
    fn of(&self, space: &Space, function_id: &FunctionId) -> Capacity;
}

/// Limits every function to its share.
#[derive(Debug, Clone, Copy)]
pub struct NoSlots;

impl Permits {
    /// Whether a function that holds `leased` permits may take another as part of its share.
    ///
    /// Half of the permits are reserved for functions that hold none. In the other half, a function may take a permit
    /// while it holds fewer than remain free. One function's share is therefore 25%, and several divide the unreserved
    /// half.
    pub(super) fn is_within_share(self, leased: usize) -> bool {
        if leased == 0 {
            return self.free > 0;
        }
        leased + self.total / 2 < self.free
    }

    /// Whether a function may borrow a permit. 25% stay free, so that functions whose work arrives later rarely
    /// make the node exceed its total.
    pub(super) fn can_lend(self) -> bool {
        self.free > self.total.div_ceil(4)
    }

    /// Whether more may be lent when this many are borrowed. This bounds the deliveries that run beyond the total.
    pub(super) fn allow_another_loan(self, borrowed: usize) -> bool {
        borrowed + self.total.div_ceil(4) < self.total
    }

    /// Whether another lease without a permit is allowed, given how many of them the node, the space and the function have.
    ///
    /// The more a function and its space have, the more they must leave to others. A lone function gets 80%.
    pub(super) fn allow_another_without_permit(
        self,
        of_node: usize,
        of_space: usize,
        of_function: usize,
    ) -> bool {
        let leases_max = self.total.saturating_mul(LEASES_PER_PERMIT);
        (of_space + of_function) / 8 < leases_max.saturating_sub(of_node)
    }

    /// Whether a space that holds `leased` permits may take another. The last 5% are reserved for spaces that hold
    /// none, so that a space with many hanging functions cannot take them all.
    pub(super) fn allow_another_of_space(self, leased: usize) -> bool {
        leased == 0 || self.free > self.total / 20
    }
}

impl Slots for NoSlots {
    fn of(&self, _: &Space, _: &FunctionId) -> Capacity {
        Capacity::Unknown
    }
}

impl<F: Fn(&Space, &FunctionId) -> Capacity + Sync> Slots for F {
    fn of(&self, space: &Space, function_id: &FunctionId) -> Capacity {
        self(space, function_id)
    }
}
