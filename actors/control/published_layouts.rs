//! Tracks published layouts for as long as requests may use them.

use crate::layout::{Layout, LayoutUse, LayoutsInUse};

/// The published layout, and the earlier ones that requests still hold.
#[derive(Debug, Default)]
pub struct PublishedLayouts {
    /// The newest last.
    layouts: Vec<LayoutUse>,
    /// The last report to the core. `None` after a new layout was published.
    reported: Option<LayoutsInUse>,
}

impl PublishedLayouts {
    /// Records that a snapshot with this layout is published. Returns `false` if the layout is unchanged.
    pub fn publish(&mut self, layout: &Layout) -> bool {
        let layout = layout.watch();
        let is_new = self.newest().is_none_or(|newest| !newest.is_same(&layout));
        if is_new {
            self.layouts.push(layout);
            self.reported = None;
        }
        is_new
    }

    /// The published layout.
    pub fn newest(&self) -> Option<&LayoutUse> {
        self.layouts.last()
    }

    /// The earlier layouts that requests hold, if that changed since the last call. Until then the core assumes that
    /// the previous layout is in use.
    pub fn in_use_update(&mut self) -> Option<LayoutsInUse> {
        let newest = self.layouts.pop();
        self.layouts.retain(LayoutUse::is_held);
        let in_use =
            self.layouts.iter().fold(LayoutsInUse::NONE, |in_use, old| in_use.with(old.newest, old.reads_by));
        self.layouts.extend(newest);
        (self.reported.replace(in_use) != Some(in_use)).then_some(in_use)
    }
}
