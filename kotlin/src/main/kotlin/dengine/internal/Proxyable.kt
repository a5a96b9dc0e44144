package dengine.internal

/**
 * Makes a class and its methods non-final, through the compiler's all-open plugin. Spring subclasses a bean for `@Lazy`,
 * `@RefreshScope` and aspects, and the fields of such a proxy are all null: never read a field of another instance.
 */
@Target(AnnotationTarget.CLASS)
@Retention(AnnotationRetention.BINARY)
internal annotation class Proxyable
