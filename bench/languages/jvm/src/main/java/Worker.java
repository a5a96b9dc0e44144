import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.Function;

/** The workers' side of the protocol in bench/languages/README.md, with a thread for each caller. */
public final class Worker {
    static final Duration SHORT_TTL = Duration.ofSeconds(10);
    static final Duration LONG_TTL = Duration.ofMinutes(1);

    /** Storing a value here keeps the compiler from removing its read. */
    static Object lastRead;

    interface Step {
        void run() throws Exception;
    }

    interface Client {
        /** Returns the step of a caller, or null if the library lacks the feature. */
        Step prepare(Request request, int caller) throws Exception;
    }

    private Worker() {}

    /** Visits each item, and returns their number. */
    static int scan(Iterable<?> items) {
        int count = 0;
        for (var item : items) {
            if (item != null) count++;
        }
        return count;
    }

    /** Returns the step that reads each key from a cache. */
    static Step readEach(List<String> keys, Function<String, Object> get) {
        return () -> {
            for (var key : keys) {
                if (get.apply(key) == null) throw new AssertionError("the cache lacks " + key);
            }
        };
    }

    /** Makes the process exit after an error, which the libraries' threads would otherwise prevent. */
    public static void exitOnError() {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    static void serve(Callable<Client> connect) throws Exception {
        exitOnError();
        var clients = new ArrayList<Client>();
        var lines = new BufferedReader(new InputStreamReader(System.in));
        var threads = Executors.newCachedThreadPool();
        for (String line; (line = lines.readLine()) != null; ) {
            var request = Request.parse(line);
            while (clients.size() < request.clients()) clients.add(connect.call());
            var steps = new ArrayList<Step>();
            for (int caller = 0; caller < request.callers(); caller++) {
                steps.add(clients.get(caller % request.clients()).prepare(request, caller));
            }
            System.out.println(steps.contains(null) ? "unsupported" : "ready");
            if (!steps.contains(null) && lines.readLine() != null) measure(threads, steps, request.duration());
        }
        Runtime.getRuntime().halt(0);
    }

    private static void measure(ExecutorService threads, List<Step> steps, Duration duration) throws Exception {
        long began = System.nanoTime(), count = 0;
        var callers = new ArrayList<Callable<Long>>();
        for (var step : steps) callers.add(() -> repeat(step, began + duration.toNanos()));
        for (var caller : threads.invokeAll(callers)) count += caller.get();
        long elapsed = System.nanoTime() - began;
        System.out.println(count + " " + elapsed / 1e9);
    }

    private static long repeat(Step step, long end) throws Exception {
        long count = 0;
        for (; count == 0 || System.nanoTime() - end < 0; count++) step.run();
        return count;
    }
}
