"""Commands that fit in one module. Each module registers its commands in `add_parser`."""
