/* The renewal of a claim whose epoch is below the floor, on three replicas. See storage/embedded/register.py.
 *
 * The key has no state, and its row was collected. The old claim reads, asks for a new epoch, and appends a line. A
 * rival may take the key at any time, and append a line too. A state is the set of its lines. Requests are lost, a
 * round may begin again after any answer, and another sweep may raise the floor. The first renewal may end without a
 * quorum, and a second one follows it.
 *
 * - No line is lost: a write that is granted has all lines that were granted before.
 * - Only a rival makes the old claim stale, unless a renewal has failed and the claim's promises are on a majority.
 * - The old claim doesn't write if a take has returned before its renewal began, unless the floor has passed that take.
 * - It asks for no greater epoch if the rival had saved before the refusal, or if the refusal shows the rival's write.
 *
 * Left out: changes of the voters and the write-back of a take (roster.pml), and the deletion of rows (collection.pml).
 *
 * Deliberate faults:
 *   FEARS_OWN       the claim's own promise makes it stale
 *   FEARS_FLOOR     a new floor makes it stale
 *   FEARS_FAILED    a read that shows the promise of a failed renewal makes it stale
 *   MINORITY_ENDS   the refusal of a minority ends a round
 *   SHARES_EPOCH    a promise that may be its own counts as a grant
 *   TRUSTS_FAILED   it goes above a promise that may be that of a failed renewal
 *   NO_READ         it asks for a promise without reading first
 *   READS_ONCE      it asks for a greater epoch without reading again
 *   BLIND_REFUSAL   it doesn't look at the versions that come with the refusals
 *   IGNORES_WRITE   it doesn't look at the versions that come with the promises
 *
 * A promise doesn't say whose it is. So these stronger demands fail:
 *   NEVER_STALE     only a rival makes the old claim stale. TRUSTS_FAILED meets this, and displaces a rival.
 *   SPARES_ALL      no take above the floor is displaced. FEARS_OWN meets this, and is stale without a rival.
 */

#define N 3
#define OLD_LINE 1
#define RIVAL_LINE 2
#define MAX_REPEATS 2
#define has(set, r) (((set) >> (r)) & 1)
#define is_majority(set) (has(set, 0) + has(set, 1) + has(set, 2) >= 2)
#define promise_of(r) (promise[r] > 0 -> promise[r] : floor)
#define max(a, b) (a > b -> a : b)
#define any_replica(r) if :: r = 0 :: r = 1 :: r = 2 fi

byte promise[N]; /* 0: the replica has no row */
byte version[N]; /* the epoch of the write */
byte lines[N];
byte floor = 2;
byte told;       /* the lines of the writes that were granted */
bool has_rival;
bool has_saved;  /* The write of the rival has returned. */
byte taken;      /* the epoch of the rival, once its take has returned */

inline append(epoch, state) {
    granted = 0;
    do
    :: atomic {
            !is_majority(granted) ->
            any_replica(r);
            if
            :: epoch >= promise_of(r) -> promise[r] = epoch; version[r] = epoch; lines[r] = state; granted = granted | 1 << r
            :: else
            fi;
            r = 0;
            if
            :: is_majority(granted) -> assert((told & state) == told || (told & state) == state); told = told | state; break
            :: else
            fi
        }
    od
}

#if defined(FEARS_OWN)
#define may_be_own(r) false
#elif defined(TRUSTS_FAILED)
#define may_be_own(r) (promise_of(r) <= failed || (is_repeated && promise_of(r) == epoch))
#else
#define may_be_own(r) (is_repeated && promise_of(r) == epoch && epoch > failed)
#endif

#ifdef FEARS_FLOOR
#define is_unexplained (highest > 0)
#else
#define is_unexplained (highest > floor)
#endif

#ifdef BLIND_REFUSAL
#define shows_rival is_unexplained
#else
#define shows_rival (is_unexplained || is_warned)
#endif

#ifdef MINORITY_ENDS
#define is_refused (refused != 0)
#else
#define is_refused is_majority(refused)
#endif

#define is_open (!is_majority(granted) && !is_refused)
#define promised ((promise[0] > 0) | (promise[1] > 0) << 1 | (promise[2] > 0) << 2)

inline forget_answers() {
    granted = 0; refused = 0; highest = 0; has_seen_write = false; is_warned = false
}

active proctype old_claim() {
    byte r, granted, refused, epoch, highest, repeats, replaced_by;
    byte asked;     /* the greatest epoch that it has asked for */
    byte failed;    /* the same, when the first renewal failed */
    bool is_repeated, has_seen_write;
    bool is_warned; /* A refusal has shown the write of the rival. */
    bool must_stop; /* for the assertion only */
renew:
    replaced_by = taken;
read:
#ifndef NO_READ
    do
    :: atomic {
            !is_majority(granted) ->
            any_replica(r);
            granted = granted | 1 << r;
            highest = max(highest, promise_of(r));
            has_seen_write = has_seen_write || version[r] > 0;
            r = 0
        }
    :: is_majority(granted) -> break
    od;
#endif
choose:
    atomic {
        if
        :: highest > max(floor, asked) || has_seen_write -> goto stale
#ifdef FEARS_FAILED
        :: failed > 0 && highest > floor -> goto stale
#endif
        :: else -> epoch = max(epoch, floor) + 1; asked = max(asked, epoch); is_repeated = false; forget_answers()
        fi;
        assert(!must_stop)
    }
    do
    :: atomic { /* A step of the roster or a new connection repeats the request. */
            is_open && repeats < MAX_REPEATS -> repeats++; is_repeated = true; forget_answers()
        }
    :: atomic { /* The last answers are lost, and the round ends without a quorum. */
            failed == 0 -> failed = asked; epoch = 0; forget_answers(); goto renew
        }
    :: atomic {
            is_open ->
            any_replica(r);
            if
            :: has(granted | refused, r)
            :: !has(granted | refused, r) && epoch > promise_of(r) ->
#ifdef SPARES_ALL
                assert(taken <= floor || epoch <= taken);
#endif
                promise[r] = epoch; granted = granted | 1 << r; has_seen_write = has_seen_write || version[r] > 0
#ifdef SHARES_EPOCH
            :: !has(granted | refused, r) && may_be_own(r) ->
                granted = granted | 1 << r; has_seen_write = has_seen_write || version[r] > 0
#endif
            :: !has(granted | refused, r) && epoch <= promise_of(r) ->
                refused = refused | 1 << r;
                highest = (may_be_own(r) -> highest : max(highest, promise_of(r)));
                is_warned = is_warned || version[r] > 0
            fi;
            r = 0
        }
    :: atomic {
            is_refused ->
            must_stop = has_saved || is_warned;
            if
            :: shows_rival -> goto stale
#ifdef READS_ONCE
            :: else -> forget_answers(); goto choose
#else
            :: else -> forget_answers(); goto read
#endif
            fi
        }
    :: is_majority(granted) -> break
    od;
#ifndef IGNORES_WRITE
    if
    :: has_seen_write -> goto stale
    :: else
    fi;
#endif
    assert(replaced_by <= floor);
    append(epoch, OLD_LINE);
    goto done;
stale:
#ifdef NEVER_STALE
    assert(has_rival);
#else
    assert(has_rival || (failed > 0 && is_majority(promised)));
#endif
done:
    skip
}

/* Its epoch is above the promise of any replica, which it has read or been told in a refusal. */
active proctype rival() {
    byte r, granted, epoch, newest, state;
    atomic { has_rival = true; any_replica(r); epoch = promise_of(r) + 1; r = 0 }
    do
    :: atomic {
            !is_majority(granted) ->
            any_replica(r);
            epoch > promise_of(r);
            promise[r] = epoch;
            granted = granted | 1 << r;
            if
            :: version[r] > newest -> newest = version[r]; state = lines[r]
            :: else
            fi;
            r = 0
        }
    :: is_majority(granted) -> break
    od;
    atomic { taken = epoch; state = state | RIVAL_LINE }
    append(epoch, state);
    has_saved = true
}

active proctype sweep() {
    if
    :: floor = 3
    :: floor = 4
    fi
}
