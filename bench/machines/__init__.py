"""The benchmark of three machines, of which any one may be lost. Run it as ``python -m bench.machines``."""
