"""Progress reports of the benchmarks that run for a long time."""

import sys
import time


def note(text: str) -> None:
    """Reports progress on standard error, with the time of day."""
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)
