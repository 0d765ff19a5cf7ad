"""Internal: the Qpid Proton backend. This is the only package that calls Proton's C functions."""
