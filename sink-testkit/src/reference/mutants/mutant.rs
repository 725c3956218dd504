//! The definition of a mutant: a defect, and the case that must detect it.

use super::seam::Seam;
use crate::reference::mode::Mode;

/// One broken variant of the reference plugin.
#[derive(Debug)]
#[non_exhaustive]
pub struct Mutant {
    /// A description of the defect.
    pub fault: &'static str,
    /// The case that must detect the defect.
    pub case: &'static str,
    /// The text that the case's failure must contain.
    pub says: &'static str,
    /// The mode of the reference plugin in which the mutant runs.
    pub mode: &'static str,
    /// The injected defect.
    pub(in crate::reference) seam: Seam,
}

impl Mutant {
    /// Creates a mutant in the mode `ordered-batched`, which declares the most capabilities.
    pub(super) const fn new(
        fault: &'static str,
        case: &'static str,
        says: &'static str,
        seam: Seam,
    ) -> Self {
        Self {
            fault,
            case,
            says,
            mode: Mode::OrderedBatched.name(),
            seam,
        }
    }

    /// Selects another mode for the mutant.
    pub(super) const fn in_mode(mut self, mode: Mode) -> Self {
        self.mode = mode.name();
        self
    }
}
