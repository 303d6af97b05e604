"""The explorer's timeouts, delays and shared limits, apart from those of ``--envtest``.  Sans-IO.

A name that ends in ``_SECONDS`` is a fixed duration.  The other values are multiples of the user's
``patience`` option, unless their docstring gives another unit.  Each section says what goes wrong if one of
its values is too small.

Here and in the rest of the explorer, a value without a stated source is an estimate.
"""

# -- Waits for a verdict.  If one of these is too short, a slow program gets a false alarm.

PATIENCE_SECONDS = 12.0
"""The default patience.  It exceeds the 10 s timeout that many clients use."""
CONFIRMATION = 3.75
"""How long a service has to recover.  This is 45 s by default, because 30 s timers are common."""
OBSERVATION = 5.5
"""The length of the long control run.  This is 66 s by default, to catch work that happens once a minute."""
LATE_READ_SECONDS = 5.0
"""A read at least this long after a fault counts as polling, not as a reaction to the error."""
PAUSE_SECONDS = 0.01
"""A loop that pauses for less than this per iteration is a busy loop."""
BUSY_INTERVAL_SECONDS = 0.1
"""The interval between repeated calls below which a service is considered busy.

If a service repeats a call faster than this even without a fault, the loop is not blamed on a fault.
"""
RENEWALS_PER_TTL = 2
"""How often a service is assumed to renew a lease within its TTL, unless a run has shown its period."""
BEGIN_TIMES = 1.5
"""How long a service may take to begin an activity, as a multiple of its time in the control run."""
RESUME_PAUSES = 2
"""How many of its usual pauses an activity may take to resume.  A poller may lose one more poll."""
STEP_DOWN_SECONDS = 2.0
"""How long after its TTL a cut-off service may still work.  etcd's Go client notices up to 1 s late."""
SLACK_SECONDS = 1
"""The time added to a limit that is based on a program's pauses or TTLs.

A fast program needs it, because a short stall of the machine lasts many of its pauses.
"""

# -- Limits.  If one of these is too short, a run has no verdict.

GIVING_UP = 5.0
"""How long a program may take to make its first call, or go without progress.  The setup and the check have
the same limit.
"""
MIN_CONNECT_SECONDS = 60.0
"""The minimum time allowed for the first call, however short the patience is."""
MIN_STALL_SECONDS = 30.0
"""The minimum time allowed without progress."""
WHOLE_RUN = 25.0
"""How long a run may make no progress, whatever it waits for.  Each planned deviation adds ``GIVING_UP``."""
MIN_RUN_SECONDS = 120.0
"""The minimum time allowed for a run."""
MAX_CALLS = 2000
"""The maximum number of calls in a run.  This is a plain count, not a multiple of the patience."""
FALLBACK_SECONDS = 2.0
"""How long a client has to connect some other way after a failed handshake."""
LONGEST_NOTICE_SECONDS = 60.0
"""The maximum time a run waits for a client's next renewal, which is when it notices a lost lease."""

# -- Waits during the search.  If one is too short, a bug is missed or an unconfirmed failure is withdrawn.

SURVEY_SECONDS = 180.0
"""The default time budget for exploring services when there are no actors and no check."""
GRACE_SECONDS = 3.0
"""A service that has not recovered after this long counts as an unconfirmed failure."""
OUTAGE = 0.25
"""The length of an outage."""
PROLONGED_OUTAGE = 7.5
"""The length of a survey's one long outage.

This is 90 s by default, because a service may notice it only after 30 s, and then retry for a minute.
"""
OUTAGE_OVERTIME_SECONDS = 60.0
"""The most that the long outage adds to the default time budget."""
REST_SECONDS = 0.05
"""A service that repeats a call after a pause of this length is in its work loop."""
STARTUP_REST_SECONDS = 6.5
"""After a pause of this length, all of a service's calls count as part of its work loop."""
SILENCE = 0.5
"""How long etcd stays unresponsive.  This is 6 s by default, because many clients time out after 5 s."""
LATE_WRITE = 0.55
"""How long a service's late write is held back while waiting for the service to retry.

This is 6.6 s by default, because many services pause for 5 s before a retry.
"""
LATE_WRITE_WITH_LEASE = 0.92
"""Like ``LATE_WRITE``, but for a write with a lease.

This is 11 s by default, because services often pause longer before they re-register.
"""
REACTION_SECONDS = 0.5
"""How long a service has to react to a failed renewal before it is compared with its steady state."""
START_SECONDS = 1.0
"""The extra time that a service gets to start an activity.

It is added to the time that ``BEGIN_TIMES`` allows.
"""
NEW_WORK_SECONDS = 4.0
"""How long the services have to begin their new work after they change roles."""
CHANGING_ROLES_SECONDS = 11.0
"""How long after a fault a role change can still extend the wait given by ``NEW_WORK_SECONDS``."""
OLD_LEASE_SECONDS = 6.0
"""The maximum time a run waits to see whether an old lease is still being renewed."""
MAX_WAITING_SCHEDULES = 20_000
"""The number of queued schedules that bounds the memory for a program with many calls.

Beyond it, schedules are dropped, so their depth is not reported as complete.
"""

# -- Waits for the next move.  If one of these is too short, calls don't happen in the planned order.

BUSY_SECONDS = 4.0
"""How long to hold the other actors while one is running, starting or in ``sleep``.

Many clients give up after 5 s.
"""
LINGER_SECONDS = 1.0
"""How long to hold the other actors while one is blocked on something other than etcd."""
TIMER_SECONDS = 0.25
"""The longest wait for an event that counts as a short timer in the program.

If a watcher continues without an event after a longer wait, it is considered to have timed out.
"""
HELD_RENEWAL_SECONDS = 0.5
"""The maximum time to hold a renewal for other actors.  Any longer and its client would assume the lease is
lost.
"""
ETCD_LAG_SECONDS = 0.15
"""How late an event from a real etcd can be, because etcd checks for lagging watchers every 100 ms."""
LISTENING_SECONDS = 0.1
"""A process that has been asleep this long has finished starting."""
FIRST_RESTART_SECONDS = 0.1
"""The delay before a service's second restart.  It doubles with each later restart."""
LONGEST_RESTART_SECONDS = 1.0
"""The maximum delay before a restart."""

# -- The explorer's own polling intervals.  If one of these is too short, it wastes CPU time.

QUICK_SAMPLE_SECONDS = 0.001
"""The interval between samples of the programs right after a move.  A new call cuts any interval short."""
SAMPLE_SECONDS = 0.02
"""The normal interval between samples."""
LAZY_SAMPLE_SECONDS = 0.1
"""The interval during a long wait.  It is longer because each sample reads two files per thread."""
MAX_LAZY_SAMPLE_SECONDS = 0.3
"""The upper limit for ``LAZY_SAMPLE_SECONDS``, which grows during a long run."""
SPARE_CAPACITY_SECONDS = 0.3
"""How long the machine must have spare capacity before another parallel run starts."""
REVIEW_SECONDS = 1e-4
"""The time between two evaluations of the rules, for each record in the history.

The interval grows with the history, because the rules read all of it.
"""
KEEP_ALIVE_SECONDS = 0.3
"""How often the explorer renews leases on a real etcd, whose clock it can't stop."""
LONGEST_TICK_SECONDS = 0.5
"""The most that a lease's timer can count down between two samples.

A longer gap between samples is caused by a fault or by a stall in the explorer, so it doesn't count.
"""

# -- After a run.  If one of these is too short, the test leaks a thread.

THREAD_END_SECONDS = 0.2
"""How long a thread has to exit after it is interrupted or its server stops."""
THREAD_REACTION_SECONDS = 1.0
"""How long a running thread has to react to an interruption."""
THREAD_SAMPLE_SECONDS = 0.005
"""The interval between samples of the remaining threads."""
WORKER_END_SECONDS = 15.0
"""How long a ``--jobs`` worker has to stop its programs before it is killed."""
REMINDER_SECONDS = 0.2
"""The interval between the signals that tell a worker to exit."""
