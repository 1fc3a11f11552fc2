"""What a delegate may grant by itself."""

import pytest

from crescando.locking.delegate import LockDelegate
from crescando.locking.messages import Delegate, LockReplies, Right, Space


@pytest.mark.parametrize("space", [None, Space(1, is_relation=False)])
def test_rights_end_with_an_expulsion_and_late_replies_do_not_restore_them(space):
    delegate = LockDelegate()
    replies = LockReplies(delegate.report(0.0).epoch, 0, 0, (Delegate(space, Right.SOLE),))
    delegate.on_replies(replies)
    assert delegate.may_grant(1, is_relation=False, is_weak=False)
    delegate.on_rejoined()
    delegate.on_replies(replies)
    assert not delegate.may_grant(1, is_relation=False, is_weak=True)
