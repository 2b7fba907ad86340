"""The Raft safety invariants, checked after every step of a replica."""

from tests.consensus_simulation.linearizability import find_anomaly


class Violation(AssertionError):
    """An invariant was violated."""

    def __init__(self, invariant, detail):
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant


class Ledger:
    def __init__(self):
        self.committed = {}
        """By index: the entry that was applied."""
        self._committed_in = {}
        """By index: the term in which it was first known to be committed."""
        self.operations = []
        self._leaders = {}
        """By term."""
        self._entries = {}
        """By index and term: the entry, and the term of the one before it."""

    def check_leader(self, replica):
        """``replica`` has just been elected."""
        leader = self._leaders.setdefault(replica.term, replica.id)
        if leader != replica.id:
            detail = f"{leader} and {replica.id} both lead in term {replica.term}"
            raise Violation("election safety", detail)
        for index, entry in self.committed.items():
            # A leader elected late, in an old term, cannot have entries committed in a later one.
            due = index > replica.log.snapshot.index and self._committed_in[index] < replica.term
            if due and replica.log.term_at(index) != entry.term:
                detail = f"{replica.id} leads in term {replica.term} without entry {index}"
                raise Violation("leader completeness", detail)

    def check_entries(self, replica, entries):
        """``replica`` has new entries in its log."""
        for entry in entries:
            before = replica.log.term_at(entry.index - 1)
            known = self._entries.setdefault((entry.index, entry.term), (entry, before))
            if known != (entry, before) and before is not None:
                detail = f"{replica.id} has {entry} after {before}, and others have {known}"
                raise Violation("log matching", detail)

    def check_applied(self, replica, entry):
        """``replica`` applies ``entry``."""
        committed = self.committed.setdefault(entry.index, entry)
        self._committed_in.setdefault(entry.index, replica.term)
        if committed != entry:
            detail = f"{replica.id} applies {entry}, and others {committed}"
            raise Violation("state machine safety", detail)

    def check_history(self):
        anomaly = find_anomaly(self.operations)
        if anomaly is not None:
            raise Violation("linearizability", anomaly)
