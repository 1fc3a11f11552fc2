/* The extension module that holds the linked kernels.
 *
 * It consists of numba's C runtime and a dispatcher, which selects a kernel's signature by its arguments.
 * This file is compiled for any processor of the architecture, so `is_supported` is always safe to call.
 */

#include "_numba_common.h"
#include "_pymodule.h"

#define NUMBA_EXPORT_FUNC(type) VISIBILITY_HIDDEN type
#define NUMBA_EXPORT_DATA(type) VISIBILITY_HIDDEN type
#define PYCC_COMPILING

/* The original imports numba. It is renamed here and replaced below. */
#define numba_unpickle unused_numba_unpickle
#include "_helperlib.c"
#undef numba_unpickle
#include "_dynfunc.c"
#include "core/runtime/_nrt_python.c"
#include "core/runtime/nrt.h"

typedef enum { NUMBER, BYTES, ARRAY } Category;

typedef struct {
    Category category;
    char kind; /* This and the following fields apply only to an array. */
    int item_bytes;
    int n_dimensions;
    int flags;
} Parameter;

typedef struct {
    PyCFunctionWithKeywords wrapper; /* Compiled by numba: converts the arguments and runs the kernel. */
    EnvironmentObject **environment;
    const char *constants; /* The objects that the wrapper needs for its results: "ndarray" or dtypes. */
    int n_parameters;
    const Parameter *parameters;
} Signature;

typedef struct {
    const char *name; /* MODULE.FUNCTION */
    const Signature *signatures;
    int n_signatures;
    PyMethodDef definition;
} Kernel;

/* Generated: `kernels`, which ends with an empty entry, and NEEDS_X86_64_V3. */
#include "kernels.h"

/* Return the exception of a `raise` statement. The bytes are a constant of this library. */
VISIBILITY_HIDDEN PyObject *numba_unpickle(const char *data, int n_bytes, const char *digest) {
    PyObject *pickle = PyImport_ImportModule("pickle");
    PyObject *bytes = pickle ? PyBytes_FromStringAndSize(data, n_bytes) : NULL;
    PyObject *exception = bytes ? PyObject_CallMethod(pickle, "loads", "O", bytes) : NULL;
    Py_XDECREF(bytes);
    Py_XDECREF(pickle);
    return exception;
}

static int accepts(const Parameter *parameter, PyObject *value) {
    PyArrayObject *array = (PyArrayObject *)value;
    switch (parameter->category) {
    case NUMBER:
        return PyLong_Check(value) || PyFloat_Check(value) || PyArray_IsScalar(value, Number)
            || PyArray_IsScalar(value, Bool);
    case BYTES:
        return PyBytes_Check(value);
    default:
        return PyArray_Check(value) && PyArray_DESCR(array)->kind == parameter->kind
            && PyArray_ITEMSIZE(array) == parameter->item_bytes && PyArray_ISNOTSWAPPED(array)
            && PyArray_NDIM(array) == parameter->n_dimensions && PyArray_CHKFLAGS(array, parameter->flags);
    }
}

static PyObject *dispatch(PyObject *capsule, PyObject *values) {
    const Kernel *kernel = PyCapsule_GetPointer(capsule, NULL);
    Py_ssize_t n_values = PyTuple_GET_SIZE(values);
    for (int i = 0; i < kernel->n_signatures; i++) {
        const Signature *signature = &kernel->signatures[i];
        if (n_values != signature->n_parameters) {
            continue;
        }
        int n_accepted = 0;
        while (n_accepted < n_values
               && accepts(&signature->parameters[n_accepted], PyTuple_GET_ITEM(values, n_accepted))) {
            n_accepted++;
        }
        if (n_accepted == n_values) {
            return signature->wrapper(NULL, values, NULL);
        }
    }
    return PyErr_Format(PyExc_TypeError, "No matching definition of %s for the argument types", kernel->name);
}

/* Create the environment of a wrapper. It lives as long as the process. */
static int set_environment(const Signature *signature) {
    PyObject *text = PyUnicode_FromString(signature->constants);
    PyObject *constants = text ? PyUnicode_Split(text, NULL, -1) : NULL;
    Py_XDECREF(text);
    if (!constants) {
        return -1;
    }
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(constants); i++) {
        PyObject *name = PyList_GET_ITEM(constants, i);
        PyArray_Descr *dtype;
        if (PyUnicode_CompareWithASCIIString(name, "ndarray") == 0) {
            PyList_SetItem(constants, i, Py_NewRef(&PyArray_Type));
        } else if (PyArray_DescrConverter(name, &dtype)) {
            PyList_SetItem(constants, i, (PyObject *)dtype);
        } else {
            Py_DECREF(constants);
            return -1;
        }
    }
    EnvironmentObject *environment = env_new_empty(&EnvironmentType);
    if (!environment) {
        Py_DECREF(constants);
        return -1;
    }
    environment->consts = constants;
    *signature->environment = environment;
    return 0;
}

static PyObject *function_of(Kernel *kernel) {
    for (int i = 0; i < kernel->n_signatures; i++) {
        if (!*kernel->signatures[i].environment && set_environment(&kernel->signatures[i])) {
            return NULL;
        }
    }
    kernel->definition = (PyMethodDef){strrchr(kernel->name, '.') + 1, dispatch, METH_VARARGS};
    PyObject *capsule = PyCapsule_New(kernel, NULL, NULL);
    PyObject *function = capsule ? PyCFunction_New(&kernel->definition, capsule) : NULL;
    Py_XDECREF(capsule);
    return function;
}

/* Return a dictionary of the kernels by name. */
static PyObject *functions(PyObject *module, PyObject *unused) {
    PyObject *found = PyDict_New();
    for (Kernel *kernel = kernels; found && kernel->name; kernel++) {
        PyObject *function = function_of(kernel);
        if (!function || PyDict_SetItemString(found, kernel->name, function)) {
            Py_CLEAR(found);
        }
        Py_XDECREF(function);
    }
    return found;
}

#if NEEDS_X86_64_V3
#include <cpuid.h>

static int has_instructions(void) {
    unsigned a, b, c, d;
    const unsigned basic = bit_SSE3 | bit_SSSE3 | bit_SSE4_1 | bit_SSE4_2 | bit_POPCNT | bit_CMPXCHG16B
        | bit_MOVBE | bit_F16C | bit_FMA;
    /* The compiler's test of AVX2 includes the support of the operating system. */
    return __builtin_cpu_supports("avx2") && __builtin_cpu_supports("bmi") && __builtin_cpu_supports("bmi2")
        && __get_cpuid(1, &a, &b, &c, &d) && (c & basic) == basic
        && __get_cpuid(0x80000001, &a, &b, &c, &d) && (c & bit_LZCNT);
}
#else
static int has_instructions(void) { return 1; }
#endif

/* Return whether the processor has the instructions of the kernels. */
static PyObject *is_supported(PyObject *module, PyObject *unused) { return PyBool_FromLong(has_instructions()); }

static PyMethodDef methods[] = {
    {"functions", functions, METH_NOARGS},
    {"is_supported", is_supported, METH_NOARGS},
    {NULL},
};

static PyModuleDef module_definition = {PyModuleDef_HEAD_INIT, "_kernels", NULL, -1, methods};

PyMODINIT_FUNC PyInit__kernels(void) {
    import_array();
    NRT_MemSys_init();
    /* As in numba, so that tracemalloc sees the arrays of kernels. */
    NRT_MemSys_set_allocator(PyMem_RawMalloc, PyMem_RawRealloc, PyMem_RawFree);
    PyObject *module = PyModule_Create(&module_definition);
    if (module && (init_dynfunc_module(module) || init_nrt_python_module(module))) {
        Py_CLEAR(module);
    }
    return module;
}
