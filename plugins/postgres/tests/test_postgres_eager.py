"""A coroutine that a callback and a task share ends, fails and is cancelled as in the task alone."""

import asyncio

import pytest
from crescando_postgres.eager import EagerReader, more_input


async def started(reader, coroutine):
    async def run():
        return await reader.run(coroutine)

    task = asyncio.create_task(run())
    await asyncio.sleep(0)
    return task


def test_input_continues_the_coroutine_at_once_and_the_task_takes_other_waits():
    async def check():
        reader, steps, awaited = EagerReader(), [], asyncio.Future()

        async def serve():
            for n in range(2):
                await more_input()
                steps.append(n)
            steps.append(await awaited)
            await more_input()
            return "ended"

        task = await started(reader, serve())
        reader.resume()
        reader.resume()
        assert steps == [0, 1]
        assert not reader.is_waiting
        awaited.set_result(2)  # Before the task has seen the future.
        while not reader.is_waiting:
            await asyncio.sleep(0)
        reader.resume()
        assert (await task, steps) == ("ended", [0, 1, 2])

    asyncio.run(check())


@pytest.mark.parametrize("n_turns", [0, 1, 2])
@pytest.mark.parametrize("has_input", [False, True])
def test_cancelling_the_task_reaches_the_current_wait(has_input, n_turns):
    async def check():
        reader, awaited, seen = EagerReader(), asyncio.Future(), []

        async def serve():
            try:
                await more_input()
                await awaited
            except asyncio.CancelledError:
                seen.append(asyncio.current_task())
                raise

        task = await started(reader, serve())
        if has_input:
            reader.resume()
        for _ in range(n_turns):
            await asyncio.sleep(0)
        task.cancel()
        if reader.is_waiting:
            reader.resume()  # Input after the cancellation must not run a statement.
        await asyncio.wait([task])
        assert (task.cancelled(), awaited.cancelled(), seen) == (True, has_input, [task])

    asyncio.run(check())


def test_an_error_after_input_is_raised_in_the_task():
    async def check():
        async def serve():
            await more_input()
            raise EOFError

        task = await started(reader := EagerReader(), serve())
        reader.resume()
        with pytest.raises(EOFError):
            await task

    asyncio.run(check())
