/* A command of the archive: runs "python -I -m MODULE" with the Python beside it.
 *
 * With -I, Python ignores PYTHONPATH, PYTHONHOME and the user's packages.  They are meant for another Python, for
 * example that of Patroni, which starts etcd.
 *
 * It is not a shell script, because small images have no shell.  scripts/archive.py defines MODULE and PYTHON.
 */
#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <unistd.h>

int main(int argc, char **argv) {
    char self[PATH_MAX], python[PATH_MAX + sizeof PYTHON];
    if (!realpath("/proc/self/exe", self) && !realpath((const char *)getauxval(AT_EXECFN), self)) {
        fprintf(stderr, "%s: cannot find its own folder: %s\n", argv[0], strerror(errno));
        return 127;
    }
    sprintf(python, "%s/%s", dirname(dirname(self)), PYTHON);
    if (access("/proc/self/exe", F_OK) != 0) {
        /* As in a bare chroot.  The dynamic linker needs the folder of Python to find its libraries. */
        setenv("LD_ORIGIN_PATH", dirname(strdup(python)), 1);
    }

    /* A server names its process after the command.  Python needs its own path in the first argument. */
    char command[sizeof "-Xrusd_command=" + strlen(argv[0])];
    sprintf(command, "-Xrusd_command=%s", argv[0]);

    char *arguments[argc + 4];
    arguments[0] = python;
    arguments[1] = command;
    arguments[2] = "-Im";
    arguments[3] = MODULE;
    memcpy(arguments + 4, argv + 1, argc * sizeof *argv); /* with the NULL at the end */
    if (argc > 1 && strcmp(argv[1], "course") == 0) {
        /* The grader repeats its runs with PYTHONHASHSEED, which -I would ignore too. */
        arguments[2] = "-Psm";
        unsetenv("PYTHONHOME");
        unsetenv("PYTHONPATH");
    }
    /* Ctrl-C waits until the command's main() unblocks it, because a starting Python would print a traceback. */
    sigset_t interrupt;
    sigemptyset(&interrupt);
    sigaddset(&interrupt, SIGINT);
    if (getpid() == 1) { /* Linux would drop these until Python has handlers. */
        sigaddset(&interrupt, SIGHUP);
        sigaddset(&interrupt, SIGQUIT);
        sigaddset(&interrupt, SIGTERM);
    }
    sigprocmask(SIG_BLOCK, &interrupt, NULL);
    execv(python, arguments);
    fprintf(stderr, "%s: cannot run %s: %s\n", argv[0], python, strerror(errno));
    fprintf(stderr, "This command needs the rest of rusd's archive. Make a symbolic link to it, and not a copy.\n");
    return 127;
}
