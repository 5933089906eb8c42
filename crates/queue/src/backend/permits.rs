//! The rules by which functions and spaces share a node's permits. See docs/adr/0012.

use protocol::{FunctionId, Space};

/// How many deliveries may run at once, and how many more may start now.
///
/// Every function has a *share* of the permits, which shrinks as more functions are busy. A function with free
/// [`Slots`] may also *borrow* idle permits. Another function that needs such a permit gets it at once, while the borrower's
/// delivery runs to its end, so up to 75% more than `total` can run for a while. A `total` of 0 lets nothing start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permits {
    pub free: usize,
    pub total: usize,
}

/// Tells a queue how many deliveries each function can run at once.
pub trait Slots: Sync {
    /// The number of leases up to which a function may borrow permits, and beyond which it leases only a few that wait.
    /// 0 means that the number is unknown, and limits the function to its share.
    ///
    /// Runs under the queue's lock, so it must be cheap and must not call the queue.
    fn of(&self, space: &Space, function_id: &FunctionId) -> usize;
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

    /// Whether a space that holds `leased` permits may take another. The last 5% are reserved for spaces that hold
    /// none, so that a space with many hanging functions cannot take them all.
    pub(super) fn allow_another_of_space(self, leased: usize) -> bool {
        leased == 0 || self.free > self.total / 20
    }
}

impl Slots for NoSlots {
    fn of(&self, _: &Space, _: &FunctionId) -> usize {
        0
    }
}

impl<F: Fn(&Space, &FunctionId) -> usize + Sync> Slots for F {
    fn of(&self, space: &Space, function_id: &FunctionId) -> usize {
        self(space, function_id)
    }
}
