"""Broadcast protocols that let slow members skip obsolete messages (PE02)."""

from crescando_groups.semantic.annotators import (
    ItemAnnotator,
    OperationAnnotator,
    OperationObserver,
    ReplicaAnnotator,
)
from crescando_groups.semantic.encodings import Bitmap, Enumeration, ItemTag
from crescando_groups.semantic.flow import SemanticMulticast
from crescando_groups.semantic.reliable import SemanticCausal, SemanticReliable, SemanticUniform
from crescando_groups.semantic.sender import SemanticSender
from crescando_groups.semantic.total import SemanticTotal
from crescando_groups.semantic.views import SemanticViews

PROTOCOLS: tuple[type[SemanticMulticast], ...] = (
    SemanticSender,
    SemanticReliable,
    SemanticViews,
    SemanticUniform,
    SemanticCausal,
    SemanticTotal,
)

__all__ = [
    "PROTOCOLS",
    "Bitmap",
    "Enumeration",
    "ItemAnnotator",
    "ItemTag",
    "OperationAnnotator",
    "OperationObserver",
    "ReplicaAnnotator",
    "SemanticCausal",
    "SemanticMulticast",
    "SemanticReliable",
    "SemanticSender",
    "SemanticTotal",
    "SemanticUniform",
    "SemanticViews",
]
