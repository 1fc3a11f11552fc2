package crescando;

import java.lang.reflect.Field;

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
