"""The numba version of `crescando.compute.kernels.products`."""

from numba import types

from crescando.compute.kernels.jit import compiled, inlined, readable
from crescando.compute.kernels.products import ERROR_SCALE, F64, product_error

_error = inlined(product_error)
_IN, _OUT = readable(types.float64), types.float64[::1]


@compiled((_IN, _IN, _OUT, _OUT))
def multiply_exactly(a: F64, b: F64, products: F64, errors: F64) -> None:
    """Multiply floats; see `products.multiply_exactly`."""
    for i in range(a.size):
        products[i], errors[i] = a[i] * b[i], _error(a[i], b[i]) * ERROR_SCALE
