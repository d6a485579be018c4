"""omni neither draws from torch's global generator nor rewinds it."""

import threading

import torch

from omni.runtime.isolation import isolate
from omni.runtime.seeding import PrivateGenerator


def test_another_thread_does_not_repeat_its_random_numbers():
    @isolate
    def call():
        with PrivateGenerator(3):
            thread = threading.Thread(target=lambda: drawn.append(torch.rand(1)))
            thread.start()
            thread.join()
            return torch.nn.Linear(2, 2).weight

    drawn, reference = [], torch.Generator().manual_seed(1)
    torch.manual_seed(1)
    assert torch.equal(call(), call())
    assert drawn == [torch.rand(1, generator=reference) for _ in range(2)]
