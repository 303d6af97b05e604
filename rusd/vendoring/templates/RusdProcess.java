package @package@;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** The process that starts the servers of all tests. It exits when its stdin closes, even if Java is killed. */
final class RusdProcess {
    /** The path of the installer in the repository, and how many of its last parts belong to the package. */
    private static final Path SCRIPT = Paths.get(@script@);
    private static final int PARTS_IN_PACKAGE = @parts@;

    private static final String[] VARIABLES = {"RUSD_ETCD_BINARY", "RUSD_MAX_CALLS"};

    /** One process for each setting of VARIABLES, because some test libraries change the environment. */
    private static final Map<Map<String, String>, RusdProcess> LAUNCHED = new HashMap<>();

    private final Process process;
    private final Map<String, Object> ready;

    /** Returns the real etcd that the tests must run on, or "". */
    static String etcdBinary() {
        return System.getenv().getOrDefault("RUSD_ETCD_BINARY", "");
    }

    /** Returns the ready file of the process, and launches it first if it isn't running. */
    static synchronized Map<String, Object> current() {
        Map<String, String> variables = new HashMap<>();
        for (String name : VARIABLES) {
            variables.put(name, System.getenv().getOrDefault(name, ""));
        }
        RusdProcess current = LAUNCHED.get(variables);
        if (current == null || !current.process.isAlive()) {
            try {
                current = new RusdProcess(findProgram(), variables);
            } catch (IOException error) {
                throw new UncheckedIOException("rusd: " + error.getMessage(), error);
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
                throw new IllegalStateException("rusd: the install was interrupted", error);
            }
            LAUNCHED.put(variables, current);
        }
        return current.ready;
    }

    private RusdProcess(String program, Map<String, String> variables) throws IOException {
        // rusd drops the lines of its log if they are not read.
        ProcessBuilder builder = new ProcessBuilder(program, "cluster", "--on-demand", "--log-level=error");
        builder.environment().putAll(variables);
        process = builder.start();
        String line = new BufferedReader(new InputStreamReader(process.getInputStream(), UTF_8)).readLine();
        if (line == null) {
            String log = ReadyFile.readAll(process.getErrorStream());
            throw new IOException("cannot run " + program + ", which must be " + ReadyFile.NEEDED_RUSD + ":\n" + log);
        }
        try {
            ready = ReadyFile.parse(line, program);
        } catch (RuntimeException tooOld) {
            process.destroy();
            throw tooOld;
        }
    }

    /** Returns RUSD_BIN, or else the pinned server, which is installed first if necessary. */
    private static String findProgram() throws IOException, InterruptedException {
        String own = System.getenv().getOrDefault("RUSD_BIN", "");
        if (File.separatorChar == '\\') {
            throw new IOException("rusd does not run on Windows: use WSL or a Linux container");
        }
        if (!own.isEmpty()) {
            return own;
        }
        Process script = new ProcessBuilder("/bin/sh", findScript().toString(), "--install").start();
        StringBuilder problem = new StringBuilder();
        try (BufferedReader messages = new BufferedReader(new InputStreamReader(script.getErrorStream(), UTF_8))) {
            for (String line = messages.readLine(); line != null; line = messages.readLine()) {
                if (line.startsWith("Installing rusd")) {
                    System.err.println(line); // immediately, because it explains the wait
                } else {
                    problem.append('\n').append(line);
                }
            }
        }
        String program = ReadyFile.readAll(script.getInputStream());
        if (script.waitFor() != 0) {
            throw new IOException("the installer failed:" + problem);
        }
        return program.substring(0, program.length() - 1);
    }

    /** Build tools don't copy the script to the class path, so this searches the folders above the class and the test. */
    private static Path findScript() throws IOException {
        if (System.getProperty("rusd.script") != null) {
            return Paths.get(System.getProperty("rusd.script"));
        }
        List<Path> starts = ReadyFile.listOf(Paths.get("").toAbsolutePath());
        try {
            starts.add(0, Paths.get(RusdProcess.class.getProtectionDomain().getCodeSource().getLocation().toURI()));
        } catch (URISyntaxException | RuntimeException error) {
            // The class was not loaded from a file.
        }
        int parts = SCRIPT.getNameCount();
        for (Path start : starts) {
            for (Path folder = start; folder != null; folder = folder.getParent()) {
                for (int first = 0; first <= parts - PARTS_IN_PACKAGE; first++) {
                    Path script = folder.resolve(SCRIPT.subpath(first, parts));
                    if (Files.isRegularFile(script)) {
                        return script;
                    }
                }
            }
        }
        throw new IOException("cannot find " + SCRIPT + " from " + starts
                + ". Set the system property rusd.script to its path, or RUSD_BIN to an installed rusd.");
    }
}
