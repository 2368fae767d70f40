//! Tracks published layouts for as long as requests may use them.

use crate::layout::{Held, Layout, LayoutUse};

/// The published layout, and the earlier ones that requests still hold.
#[derive(Debug, Default)]
pub struct ShownLayouts {
    /// The newest last.
    layouts: Vec<LayoutUse>,
    /// The last report to the core. `None` after a new layout was published.
    told: Option<Held>,
}

impl ShownLayouts {
    /// Records that a snapshot with this layout is published. Returns `false` if the layout is unchanged.
    pub fn show(&mut self, layout: &Layout) -> bool {
        let layout = layout.watch();
        let is_new = self.newest().is_none_or(|newest| !newest.is_same(&layout));
        if is_new {
            self.layouts.push(layout);
            self.told = None;
        }
        is_new
    }

    /// The published layout.
    pub fn newest(&self) -> Option<&LayoutUse> {
        self.layouts.last()
    }

    /// The earlier layouts that requests hold, if that changed since the last call. Until then the core assumes that
    /// the previous layout is in use.
    pub fn held(&mut self) -> Option<Held> {
        let newest = self.layouts.pop();
        self.layouts.retain(LayoutUse::is_held);
        let held = self.layouts.iter().fold(Held::NOTHING, |held, old| held.with(old.newest, old.reads_by));
        self.layouts.extend(newest);
        (self.told.replace(held) != Some(held)).then_some(held)
    }
}
