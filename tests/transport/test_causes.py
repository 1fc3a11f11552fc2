"""What the system says of a fault, in the words that a person is shown."""

import errno
import socket

from crescando.transport.causes import error_message


def test_a_fault_is_told_in_the_systems_words_and_without_its_number() -> None:
    assert (
        error_message(ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused"))
        == "Connection refused"
    )
    # As asyncio has it.
    connecting = ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed ('127.0.0.1', 7401)")
    assert error_message(connecting) == "Connection refused"
    unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    assert error_message(unknown) == "Name or service not known"
    assert error_message(OSError("all of them failed")) == "all of them failed"
    assert error_message(ValueError("no PEM")) == "no PEM"
