/* One key while its roster changes (storage/embedded/): each state has all that any process was told before.
 *
 * Step 0 has the voters OLD. Step 1 names the next voters NEW, and needs a majority of both. Step 2 completes the
 * change or calls it off. Both sets are bits, one for each disk. Each of EPOCHS processes takes the key, writes it
 * back if it must, and appends one line; AT_ONCE of them compete. A state is the set of its lines. Requests are lost,
 * repeated and reordered, a process may stop anywhere, and a replica may crash and then has what it had flushed.
 *
 * Left out: how a step is chosen (agreement.pml), a second change, partitions of the keys, donors, damaged rows, new
 * rosters (survivor.pml), two takes with the same epoch (as two equal ballots in agreement.pml), and liveness.
 * A stranded partition keeps its voters, so to complete its change is the same as to call the change off.
 * A read that completes a write is the same as a repeated request of that write.
 * An answer is counted at once or never, and a row is copied in one move. A replica learns of a step with the first
 * request of that step; to learn it earlier only makes it refuse more, which is the same as lost requests.
 *
 * Faults: NO_FLUSH, NO_CATCH_UP, NOT_JOINT, SERVES_OLD_STEPS, IGNORES_PROMISE, NO_WRITE_BACK, TRUSTS_ANY_MAJORITY.
 */

#define has(set, disk) (((set) >> (disk)) & 1)
#define size(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3))
#define is_majority(set, group) (2 * size((set) & (group)) > size(group))
#define meets_every_majority(set, group) (2 * size((set) & (group)) >= size(group))

byte chosen;     /* the latest step */
byte last = OLD; /* the voters of step 2 */

#ifdef NOT_JOINT
#define is_joint_quorum(set) is_majority(set, OLD)
#else
#define is_joint_quorum(set) (is_majority(set, OLD) && is_majority(set, NEW))
#endif
#define is_quorum(set, step) (step == 1 -> is_joint_quorum(set) : is_majority(set, (step == 0 -> OLD : last)))
#define voters(step) (step == 0 -> OLD : (step == 1 -> OLD | NEW : last))

/* A version is twice the epoch for a write-back, and one more for the write that appends. */
typedef Replica { byte step; byte promise; byte version; byte lines }
Replica memory[4], disk[4];
byte copied[4]; /* the sources that a next voter has copied from */
byte done;      /* the next voters that have caught up */
byte told;      /* the lines that a take or a write has returned */

mtype = { waiting, taking, writing_back, writing, ended };
typedef Process { mtype phase = waiting; byte step; byte granted; byte holders; byte version; byte lines }
Process process[EPOCHS + 1];
#define me process[epoch]

hidden byte other, older;

inline copy(to, from) {
    to.step = from.step; to.promise = from.promise; to.version = from.version; to.lines = from.lines
}

/* Before each answer. A crash before the flush is the same as a lost request. */
inline flush(r) {
#ifdef NO_FLUSH
    skip
#else
    copy(disk[r], memory[r])
#endif
}

#define raise(variable, value) variable = (value > variable -> value : variable)

inline merge(row, new_version, new_lines) {
    if
    :: new_version > row.version -> row.version = new_version; row.lines = new_lines
    :: else
    fi
}

#ifdef SERVES_OLD_STEPS
#define serves(r, at) has(voters(at), r)
#else
#define serves(r, at) (has(voters(at), r) && memory[r].step <= at)
#endif

#ifdef IGNORES_PROMISE
#define may_write(r) true
#else
#define may_write(r) (epoch >= memory[r].promise)
#endif

#if defined(NO_WRITE_BACK)
#define is_settled true
#elif defined(TRUSTS_ANY_MAJORITY)
#define is_settled (me.version == 0 || is_quorum(me.holders, me.step))
#else
#define is_settled (me.version == 0 || (me.version / 2 == epoch - 1 && is_quorum(me.holders, me.step)))
#endif

inline end(one) {
    one.phase = ended; one.step = 0; one.granted = 0; one.holders = 0; one.version = 0; one.lines = 0
}

inline answer() {
    assert((told & me.lines) == told || (told & me.lines) == me.lines);  /* one history */
    told = told | me.lines;
    me.granted = 0;
    if
    :: me.phase == writing -> end(me)
    :: else -> me.phase = writing; me.version = 2 * epoch + 1; me.lines = me.lines | 1 << epoch
    fi
}

inline take(r) {
    d_step {
        me.phase == taking && serves(r, me.step) && epoch > memory[r].promise ->
        raise(memory[r].step, me.step);
        memory[r].promise = epoch;
        flush(r);
        me.granted = me.granted | 1 << r;
        me.holders = (memory[r].version > me.version -> 0 : me.holders) | (memory[r].version >= me.version) << r;
        merge(me, memory[r].version, memory[r].lines);
        if
        :: is_quorum(me.granted, me.step) ->
            if
            :: is_settled -> answer()
            :: !is_settled || me.granted != voters(me.step) ->  /* A replica that has not answered may be away. */
                me.phase = writing_back; me.version = 2 * epoch; me.granted = 0
            fi;
            me.holders = 0
        :: else
        fi
    }
}

inline write(r) {
    d_step {
        (me.phase == writing || me.phase == writing_back) && serves(r, me.step) && may_write(r) ->
        raise(memory[r].step, me.step);
        raise(memory[r].promise, epoch);
        merge(memory[r], me.version, me.lines);
        flush(r);
        me.granted = me.granted | 1 << r;
        if
        :: is_quorum(me.granted, me.step) -> answer()
        :: else
        fi
    }
}

/* The host of a process learns of the latest step, and the round begins again. */
inline begin_again() {
    d_step {
        me.phase != waiting && me.phase != ended && me.step < chosen ->
        me.step = chosen; me.granted = 0; me.holders = 0;
        if
        :: me.phase == taking -> me.version = 0; me.lines = 0
        :: else
        fi
    }
}

inline catch_up(r, source) {
    d_step {
        chosen == 1 && has(NEW & ~done, r) && has(OLD & ~copied[r], source) && (source == r || !has(OLD, r) || copied[r]) ->
        memory[source].step = 1;
        flush(source);
        memory[r].step = 1;
#ifndef NO_CATCH_UP
        raise(memory[r].promise, memory[source].promise);
        merge(memory[r], memory[source].version, memory[source].lines);
#endif
        flush(r);
        copied[r] = copied[r] | 1 << source;
        if
        :: meets_every_majority(copied[r], OLD) -> done = done | 1 << r; copied[r] = 0
        :: else
        fi
    }
}

inline end_change(survivors) {
    chosen = 2; last = survivors; done = 0; copied[0] = 0; copied[1] = 0; copied[2] = 0; copied[3] = 0
}

/* No take, in any step, can find the state of this replica as the newest one unless it has all that was told. */
inline check(r, at) {
    older = 0;
    for (other : 0 .. 3) {
        older = older | (memory[other].step <= at && memory[other].version <= memory[r].version) << other
    }
    assert(at > chosen || !has(older & voters(at), r) || !is_quorum(older, at))
}

inline replica(r) {
    if
    :: catch_up(r, 0)
    :: catch_up(r, 1)
    :: catch_up(r, 2)
    :: d_step { memory[r].promise != disk[r].promise || memory[r].version != disk[r].version -> copy(memory[r], disk[r]) }
    :: d_step { (memory[r].lines & told) != told -> check(r, 0); check(r, 1); check(r, 2); skip }
    fi
}

proctype owner(byte epoch) {
    d_step {
        epoch == 1 || process[epoch - 1].phase != waiting ->
        if
        :: epoch > AT_ONCE -> end(process[epoch - AT_ONCE])
        :: else
        fi;
        me.phase = taking
    }
    do
    :: take(0) :: take(1) :: take(2) :: take(3)
    :: write(0) :: write(1) :: write(2) :: write(3)
    :: begin_again()
    od
}

init {
    atomic {
        for (other : 1 .. EPOCHS) { run owner(other) }
    }
    do
    :: replica(0) :: replica(1) :: replica(2) :: replica(3)
    :: d_step { chosen == 0 -> chosen = 1 }
    :: d_step { chosen == 1 && is_majority(done, NEW) -> end_change(NEW) }
    :: d_step { chosen == 1 -> end_change(OLD) }
    od
}
