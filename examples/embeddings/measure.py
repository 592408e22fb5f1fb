"""Prints how much of the model's CPU time a batch of 16 saves, for texts of different lengths."""

import statistics
import time

from model import Model

SHORT = "price of green tea"
BATCHES = {
    "16 queries of 4 words": [SHORT] * 16,
    "16 texts of 60 words": [f"{SHORT} " * 15] * 16,
    "15 queries and a text of 200 words": [SHORT] * 15 + [f"{SHORT} " * 50],
}


def cpu_time(model: Model, batches: list[list[str]]) -> float:
    began = time.process_time()
    for batch in batches:
        model(batch)
    return time.process_time() - began


def main() -> None:
    model = Model()
    for title, texts in BATCHES.items():
        singles = [[text] for text in texts]
        ratios = [cpu_time(model, [texts]) / cpu_time(model, singles) for _ in range(9)]
        print(f"{title}: a batch takes {statistics.median(ratios):.2f} times the CPU time of single runs")


if __name__ == "__main__":
    main()
