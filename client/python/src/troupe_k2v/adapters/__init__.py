"""Troupe as the store of other libraries. Each module needs its library, which the extra of its name installs."""
