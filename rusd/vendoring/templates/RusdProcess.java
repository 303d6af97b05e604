package @package@;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/** The process that starts the servers of all tests. It exits when its stdin closes, even if Java is killed. */
final class RusdProcess {
    /** The path of the installer in the repository, and how many of its last parts belong to the package. */
    private static final Path SCRIPT = Path.of(@script@);
    private static final int PARTS_IN_PACKAGE = @parts@;

    private static Process process;
    private static ReadyFile ready;

    private RusdProcess() {}

    /** Returns the ready file of the process, and launches it first if it isn't running. */
    static synchronized ReadyFile current() {
        if (ready == null || !process.isAlive()) {
            ready = null;
            try {
                ready = launch(findProgram());
            } catch (IOException error) {
                throw new UncheckedIOException("rusd: " + error.getMessage(), error);
            }
        }
        return ready;
    }

    private static ReadyFile launch(String program) throws IOException {
        // rusd drops the lines of its log if they are not read.
        process = new ProcessBuilder(program, "cluster", "--on-demand", "--log-level=error").start();
        String line = process.inputReader(UTF_8).readLine();
        if (line == null) {
            String log = ReadyFile.readAll(process.getErrorStream());
            throw new IOException("cannot run " + program + ", which must be rusd 0.6.0 or newer:\n" + log);
        }
        return new ReadyFile(ReadyFile.cast(Json.read(line)));
    }

    /** Returns RUSD_BIN, or else the pinned server, which is installed first if necessary. */
    private static String findProgram() throws IOException {
        String own = System.getenv().getOrDefault("RUSD_BIN", "");
        if (File.separatorChar == '\\') {
            throw new IOException("rusd does not run on Windows: use WSL or a Linux container");
        }
        if (!own.isEmpty()) {
            return own;
        }
        Process script = new ProcessBuilder("/bin/sh", findScript().toString(), "--install").start();
        var problem = new StringBuilder();
        try (var messages = script.errorReader(UTF_8)) {
            for (String line = messages.readLine(); line != null; line = messages.readLine()) {
                if (line.startsWith("Installing rusd")) {
                    System.err.println(line); // immediately, because it explains the wait
                } else {
                    problem.append('\n').append(line);
                }
            }
        }
        String program = ReadyFile.readAll(script.getInputStream());
        if (script.onExit().join().exitValue() != 0) {
            throw new IOException("the installer failed:" + problem);
        }
        return program.substring(0, program.length() - 1);
    }

    /** Build tools don't copy the script to the class path, so this searches the folders above the class and the test. */
    private static Path findScript() throws IOException {
        if (System.getProperty("rusd.script") != null) {
            return Path.of(System.getProperty("rusd.script"));
        }
        List<Path> starts = new ArrayList<>(List.of(Path.of("").toAbsolutePath()));
        try {
            starts.add(0, Path.of(RusdProcess.class.getProtectionDomain().getCodeSource().getLocation().toURI()));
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
