"""Adds the ``explore`` method to single servers."""

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from rusd.testing.faulty import FaultyServer
from rusd.testing.patched_python import real_files
from rusd.testing.with_data import WithData
lazy from rusd.explore.runs.trial import Run

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class Explorable(FaultyServer, WithData):
    """A server that lets a test run its programs under many request orderings and faults."""

    def explore(
        self,
        *actors: Callable[[Any], Any] | str | Sequence[Any],
        services: Sequence[Callable[[Any], Any] | str | Sequence[Any]] = (),
        faults: Iterable[str] | str | None = None,
        runs: int = 300,
        depth: int = 2,
        prefix: str | bytes = "",
        processes: bool = False,
        skip_equivalent: bool = True,
        patience: float = 12.0,
        async_library: str | None = None,
        time: float | None = None,
        first: bool = True,
        allow: Iterable[str] | str = (),
        strict: Iterable[str] | str | bool = False,
        auth: bool = False,
        endpoints: int = 1,
        port: int = 0,
        verbose: bool = False,
    ) -> Run:
        """Search for races and retry bugs in ``actors``, which are the functions or commands under test.

        Each call to this method runs the actors once.  rusd repeats your whole test function many times, each
        time with a different *schedule*: a different order of the actors' requests, or different faults.  The
        code after the call checks the result.  If that check fails, or one of the explorer's rules is broken,
        the test fails with the trace of a :class:`~rusd.explore.Finding`.  After some failures, such as a
        hang, the check is skipped.

        The test must run under pytest with the ``etcd`` fixture, or under :func:`rusd.explore.run_test`.  It
        can call this method only once.  pytest recreates the test's function-scoped fixtures for each run.

        From this call on, leases no longer age in real time, but only through :meth:`advance` and the
        explorer's own steps.  If a program fails only for that reason, the explorer lets the clock run
        instead.

        Args:
            *actors: The programs that run to completion.  A function or a coroutine function gets an
                :class:`~rusd.testing.Address` as its argument.  A command is a shell command line or a list
                of arguments, and gets its address in the variables ``RUSD_ENDPOINT`` (host and port) and
                ``ETCDCTL_ENDPOINTS`` (URL).  The programs are named a, b, and so on, with the services after
                the actors.  A command finds its name in ``RUSD_ACTOR``.
            services: Long-running programs, which keep running until the test ends.  A service that fails
                after a fault is started again.
            faults: The names of the faults to inject (docs/explore.md#faults), as a list or as a
                comma-separated string.  None and "default" mean :data:`rusd.explore.FAULTS`.  "none" only
                reorders calls, and "all" means every fault.
            runs: The maximum number of schedules to run.  The runs that confirm and shrink a failure don't
                count towards this limit.
            depth: The maximum number of faults and reorderings in one schedule.
            prefix: Explore only the calls for keys with this prefix.  Calls for other keys pass immediately.
                Calls that name no key, such as those for leases, are still explored.
            processes: If true, functions run in forked processes instead of threads, so that the ``crash``
                fault can kill them.
            skip_equivalent: If true, skip schedules that differ only in the order of calls that don't affect
                each other.  Switch it off if actors share memory or files, or compare the revisions of
                different keys.
            patience: How long actors may stay blocked before they count as hung, in seconds.  Most of the
                explorer's other timeouts scale with it (docs/reference/explore/faults.md#waits).
            async_library: "asyncio" or "trio", for when the library can't be inferred from a coroutine
                function's code.
            time: The time limit for the search, in seconds.  None sets no limit, except that services get
                180 s if there is no check and no actor that calls etcd.
            first: If true, the search ends at the first failure.  Warnings don't end it.
            allow: The names of rules (docs/explore/rules.md) that only warn, instead of failing the test.
            strict: The names of rules that fail the test, instead of only warning.  True means all rules.  If
                a rule is in both, ``allow`` wins.
            auth: If true, each program must log in with the ``user`` and ``password`` of its address.
            endpoints: How many URLs each program gets, at most 9.  With 3, it sees the server as three
                members.
            port: A fixed port for the first service, or for the first actor if there are no services.  0
                chooses a free one.
            verbose: If true, a finding shows every step and all output.

        Returns:
            A :class:`~rusd.explore.Run`, which says how each actor finished in this run.

        Raises:
            rusd.explore.ExploreError: The test runs neither under pytest nor under ``run_test``, calls this
                method twice, or uses ``etcd_session``.  Or nothing could be explored, for example because no
                actor has made a call or ``port`` is in use.
            TypeError: An actor is neither a function nor a command.
            ValueError: An option is invalid, or there are no programs or more than 26.

        Example:
            import etcd3gw

            def claim(address):
                client = etcd3gw.client(address.host, address.port, api_path="/v3/")
                return client.create("owner", address.name)

            def test_only_one_worker_gets_the_job(etcd):
                run = etcd.explore(claim, claim, faults="none")
                assert sorted(run.results.values()) == [False, True]
        """
        # The only import from a higher layer.  It lets a test call etcd.explore(...) without any imports.
        with real_files():
            from rusd.explore import options as known  # noqa: PLC0415
            from rusd.explore.programs.functions import has_code_afterwards  # noqa: PLC0415
            from rusd.explore.runs import trial  # noqa: PLC0415

        cast = trial.Cast(actors, services, processes, async_library, has_code_afterwards(sys._getframe(1)))
        options = known.Options(
            known.choose_faults(faults),
            runs,
            depth,
            prefix,
            skip_equivalent,
            patience,
            time=time,
            first=first,
            allow=known.choose_rules("allow", allow),
            strict=known.choose_rules("strict", strict),
            auth=auth,
            endpoints=endpoints,
            port=port,
            verbose=verbose,
        )
        clock = None if getattr(self, "etcd_binary", "") else getattr(self, "lease_clock", None)
        context = trial.ServerContext(
            self._loop,
            self._faults,
            self.address_for,
            self._find_backend,
            self.control.compact,
            None if clock is None else clock.freeze,
            self.control,
            lambda: getattr(self, "log", ""),
        )
        with self._faults.hints.muted():
            return trial.current_trial().explore(context, cast, options)
