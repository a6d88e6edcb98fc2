//! Decisions of a former leader or an old disk do not take effect.
