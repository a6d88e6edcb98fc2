//! A member that is cut off, removed or unable to apply stops serving.
