"""The manual's recipe for tensors. ``make test-torch`` installs PyTorch, and runs it."""

import re

import pytest

from barrel_p2p import EncodeError, sendable
from barrel_p2p.term.codec import decode, encode
from harness.paths import ROOT


@pytest.mark.slow
def test_tensors_parameters_and_states_arrive_equal() -> None:
    torch = pytest.importorskip("torch")
    model = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.BatchNorm1d(3)).bfloat16()
    with pytest.raises(EncodeError, match="its bytes with its dtype and shape") as raised:
        encode(model[0].weight)
    (page,) = re.findall(r"\(see (\S+)\)", str(raised.value))
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text("utf-8"), re.DOTALL)
    (recipe,) = [block for block in blocks if "torch.Tensor" in block]
    exec(recipe, {"torch": torch, "sendable": sendable})

    grid = torch.arange(6.0).reshape(2, 3)
    shapes = [grid, grid.T, grid[:, 0], grid[:1, 0], grid[0, 1], grid[0, 1].expand(4), grid[:0]]
    types = [torch.bfloat16, torch.float16, torch.float64, torch.complex64, torch.int64, torch.uint8, torch.bool]
    tensors = [*(each.to(kind) for each in shapes for kind in types), *shapes, *model.parameters()]
    for tensor in [*tensors, model[0].weight * float("nan")]:
        torch.testing.assert_close(decode(encode(tensor)), tensor.detach(), rtol=0, atol=0, equal_nan=True)

    state = decode(encode(dict(model.state_dict())))
    torch.testing.assert_close(state, model.state_dict(), rtol=0, atol=0)
    model.load_state_dict(state)
