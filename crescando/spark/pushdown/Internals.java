package crescando;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.Arrays;

/** Reaches the state for which Spark has no extension point in a running session. */
public class Internals {
    public static Object get(Object owner, String name) {
        try {
            return field(owner, name).get(owner);
        } catch (IllegalAccessException error) {
            throw new IllegalStateException(error);
        }
    }

    public static void set(Object owner, String name, Object value) {
        try {
            field(owner, name).set(owner, value);
        } catch (IllegalAccessException error) {
            throw new IllegalStateException(error);
        }
    }

    /** Calls a method with as many of the arguments as it has in this version of Spark. */
    public static Object callStatic(Class owner, String name, Object[] arguments) {
        for (Method method : owner.getMethods()) {
            if (!method.getName().equals(name)) continue;
            try {
                return method.invoke(null, Arrays.copyOf(arguments, method.getParameterCount()));
            } catch (ReflectiveOperationException error) {
                throw new IllegalStateException(error);
            }
        }
        throw new IllegalStateException(owner.getName() + " has no method " + name);
    }

    /** Returns whether this thread is within a method of a class, or within any if the name is null. */
    public static boolean isCalledBy(Class owner, String method) {
        for (StackTraceElement frame : new Throwable().getStackTrace()) {
            boolean isMethod = method == null || frame.getMethodName().equals(method);
            if (isMethod && frame.getClassName().equals(owner.getName())) return true;
        }
        return false;
    }

    private static Field field(Object owner, String name) {
        for (Class kind = owner.getClass(); kind != null; kind = kind.getSuperclass()) {
            for (Field field : kind.getDeclaredFields()) {
                if (field.getName().equals(name)) {
                    field.setAccessible(true);
                    return field;
                }
            }
        }
        throw new IllegalStateException(owner.getClass().getName() + " has no field " + name);
    }
}
