"""A call of `Context.work` can be cancelled while its process is still starting."""

import psutil
import pytest

from agentbus.runtime._work._work_subprocess_handle import WorkerProcess, packed


@pytest.mark.slow
def test_worker_process_that_is_interrupted_during_its_start_is_reaped():
    before = set(psutil.Process().children())
    worker = WorkerProcess()
    worker.interrupt()
    with pytest.raises(ChildProcessError):
        worker.run("abs", packed("abs", abs, (-1,)))
    assert set(psutil.Process().children()) <= before
