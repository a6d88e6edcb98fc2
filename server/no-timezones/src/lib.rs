//! An empty replacement for the `chrono-tz` crate. openraft's dependency `display-more` declares it but does
//! not use it, and the real crate generates a time zone database at build time.
