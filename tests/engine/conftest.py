from tests.compute.conftest import kernel_set, kernels_in_turn  # noqa: F401
