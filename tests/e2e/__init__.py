"""End-to-end tests of Quorate's own programs and libraries."""
