"""Proton transactions as its examples write them: one flow per batch, and the default settlement."""

from tests.bench.clients import proton_python


class Program(proton_python.Program):
    tuned = False


if __name__ == "__main__":
    Program.serve()
