/* The survivor rule (storage/embedded/roster/machine.py): of two voters, at most one ever serves under a roster of its own.
 *
 * Hosts crash and restart any number of times. Connections begin and end, and each side notices the end by itself.
 * Hellos arrive in order or not at all. A write of the disk may fail and have happened all the same. A host may take
 * any time to act on a hello, since it first needs to know the sender's lease.
 *
 * Left out: further steps of the shared roster, renamed hosts, operators, on_partition="serve", and liveness. A graceful
 * stop is a crash that the process reports itself. It is
 * assumed that a machine reports the end of a process only if it has ended; NOT_ENDED shows that the rule needs that.
 *
 * Faults: NOT_ENDED, IGNORES_KNOWS_YOU, KEEPS_LOST, TALKS_WHILE_BOOTSTRAPPING, IGNORES_THEIR_ROSTER, TRUSTS_FAILED_WRITE.
 */

mtype = { shared, own, theirs };

typedef Host {
    mtype disk = shared;
    mtype roster = shared;
    bool is_up = true;
    bool is_bootstrapping;
    bool doubts_disk;    /* the write of a new roster has failed */
    bool is_connected;
    bool has_heard;      /* on this connection */
    bool knows_us;       /* from the last hello; after the connection, this is the entry in Peers.lost */
    bool has_own;        /* from the last hello */
    bool other_ended;    /* the process at the other end of the last connection */
    bool has_served
}
Host host[2];
chan hellos[2] = [2] of { bool, bool };

#define me host[_pid]
#define other host[1 - _pid]

inline forget() {
    me.has_heard = false; me.knows_us = false; me.has_own = false; me.other_ended = false
}

inline disconnect() {
    me.is_connected = false; me.has_heard = false;
    do
    :: nempty(hellos[_pid]) -> hellos[_pid] ? _, _
    :: empty(hellos[_pid]) -> break
    od;
    skip
}

inline connect(side) {
    side.is_connected = true;
#ifndef KEEPS_LOST
    side.knows_us = false; side.has_own = false; side.other_ended = false
#endif
}

inline serve() {
    me.has_served = true;
    assert(!other.has_served)
}

#ifdef NOT_ENDED
#define has_ended true
#else
#define has_ended me.other_ended
#endif

#ifdef KEEPS_LOST
#define is_lost me.knows_us
#else
#define is_lost (me.knows_us && !me.is_connected)
#endif

#ifdef IGNORES_THEIR_ROSTER
#define was_shared true
#else
#define was_shared (!me.has_own)
#endif

#ifdef TALKS_WHILE_BOOTSTRAPPING
#define may_talk true
#else
#define may_talk (!me.is_bootstrapping)
#endif

#if defined(IGNORES_KNOWS_YOU)
#define knows_you true
#elif defined(TRUSTS_FAILED_WRITE)
#define knows_you me.has_heard
#else
#define knows_you (me.has_heard && !me.doubts_disk)
#endif

active [2] proctype hosts() {
    do
    :: d_step { me.is_up && other.is_up && !me.is_connected && !other.is_connected -> connect(me); connect(other) }
    :: d_step { me.is_connected -> disconnect() }
    :: d_step {
        me.is_connected && other.is_connected && may_talk && len(hellos[1 - _pid]) < 2 ->
        hellos[1 - _pid] ! knows_you, me.roster == own
    }
    :: d_step { nempty(hellos[_pid]) -> hellos[_pid] ? me.knows_us, me.has_own; me.has_heard = true }
    :: d_step { me.has_heard && me.has_own && me.roster == shared && !me.is_bootstrapping -> me.roster = theirs }

    :: d_step { is_lost && has_ended && was_shared && me.roster == shared && !me.doubts_disk -> me.is_bootstrapping = true }
    :: d_step { me.is_bootstrapping -> me.is_bootstrapping = false; me.disk = own; me.roster = own; serve() }
    :: d_step { me.is_bootstrapping -> me.is_bootstrapping = false; me.doubts_disk = true }
    :: d_step { me.is_up && !me.is_bootstrapping -> me.disk = me.roster; me.doubts_disk = false }
    :: d_step { me.is_bootstrapping -> me.disk = own }  /* and the host doesn't know it yet */

    :: d_step {  /* a crash */
        me.is_up ->
        me.is_up = false; me.is_bootstrapping = false; me.doubts_disk = false; me.roster = theirs;
        other.other_ended = other.is_connected || other.knows_us;
        forget(); disconnect()
    }
    :: d_step {
        !me.is_up ->
        me.is_up = true; me.roster = me.disk;
        if
        :: me.roster == own -> serve()
        :: else
        fi;
        skip
    }
    od
}
