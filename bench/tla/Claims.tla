------------------------------- MODULE Claims -------------------------------
(* The leases on one inode across elections, with a client that lies.
   "Untrusted sessions" in docs/design/protocol.md has the rules.

   The liar can claim any lease at any time, with any proof that it was ever
   given or with a forged one. It can log a change of the inode whenever it
   likes, and give a lease back while that change is in flight. *)
EXTENDS Naturals, FiniteSets

CONSTANTS
  Correct,   \* the sessions that follow the protocol
  Keyed,     \* those of them that have the cluster key
  Liar,
  MaxGrant, MaxElect,
  Broken     \* names of rules broken on purpose

VARIABLES
  creator,   \* the session to which the inode's number was allocated
  born,      \* the inode exists
  lease,     \* leader memory: 0 none, 1 Read, 2 Write
  known,     \* leader memory: sessions whose leases it knows
  waiting,   \* leader memory: claims that wait for the others
  held,      \* what each correct client relies on
  proofs,    \* all that each session was given
  inFlight,  \* a record of the liar that changes the inode has been accepted, and not applied
  grants, elections

vars == <<creator, born, lease, known, waiting, held, proofs, inFlight, grants, elections>>
Session == Correct \cup {Liar}
OK(rule) == rule \notin Broken
Min(a, b) == IF a < b THEN a ELSE b
Conflict(a, b) == a > 0 /\ b > 0 /\ a + b > 2
Fits(s, kind) == \A t \in Session \ {s} : ~Conflict(kind, lease[t])

(* A proof's order stands for its term and number. 0 is no proof, 1 the creation. *)
NoProof == [order |-> 0, kind |-> 0]
Forged == [order |-> MaxGrant + 2, kind |-> 2]
Latest(s) == CHOOSE p \in proofs[s] : \A q \in proofs[s] : q.order <= p.order
OrderOf(s, kind, p) ==
  IF p.kind >= kind /\ (p \in proofs[s] \/ ~OK("ClaimsProof")) THEN p.order
  ELSE IF s = creator THEN 1 ELSE 0

Init ==
  /\ creator \in Session /\ born = FALSE
  /\ lease = [s \in Session |-> 0] /\ held = [s \in Correct |-> 0]
  /\ known = Session /\ waiting = {}
  /\ proofs = [s \in Session |-> {NoProof}]
  /\ inFlight = FALSE /\ grants = 0 /\ elections = 0

Rely(s, kind) == held' = [t \in Correct |-> IF t = s THEN kind ELSE held[t]]

(* A client creates the inode locally; the leader hears of it from the log. *)
createLocally ==
  /\ ~born /\ creator \in Correct /\ held[creator] = 0 /\ creator \in known
  /\ Rely(creator, 2)
  /\ UNCHANGED <<creator, born, lease, known, waiting, proofs, inFlight, grants, elections>>

admitCreate ==
  /\ ~born /\ creator \in known /\ (creator \in Correct => held[creator] = 2) /\ Fits(creator, 2)
  /\ born' = TRUE /\ lease' = [lease EXCEPT ![creator] = 2]
  /\ UNCHANGED <<creator, known, waiting, held, proofs, inFlight, grants, elections>>

grantWithProof(s, kind) ==
  /\ born /\ known = Session /\ grants < MaxGrant /\ kind >= lease[s] /\ Fits(s, kind)
  /\ lease' = [lease EXCEPT ![s] = kind] /\ grants' = grants + 1
  /\ \/ Rely(s, kind) /\ proofs' = [proofs EXCEPT ![s] = @ \cup {[order |-> grants + 2, kind |-> kind]}]
     \/ UNCHANGED <<held, proofs>>   \* the reply is lost
  /\ UNCHANGED <<creator, born, known, waiting, inFlight, elections>>

(* A client gives up a lease first, and the leader follows when its log is applied. *)
giveUp(s, kind) ==
  /\ born /\ kind < held[s] /\ s \in known /\ Rely(s, kind)
  /\ UNCHANGED <<creator, born, lease, known, waiting, proofs, inFlight, grants, elections>>

lowerLease(s, kind) ==
  /\ s \in known /\ kind < lease[s]
  /\ IF s = Liar THEN ~inFlight \/ ~OK("ClaimsEarlyAck") ELSE kind >= held[s]
  /\ lease' = [lease EXCEPT ![s] = kind]
  /\ UNCHANGED <<creator, born, known, waiting, held, proofs, inFlight, grants, elections>>

(* The record may refer to the inode by its number or only by a name. *)
admitChange ==
  /\ born /\ Liar \in known /\ (lease[Liar] = 2 \/ ~OK("ClaimsNames")) /\ inFlight' = TRUE
  /\ UNCHANGED <<creator, born, lease, known, waiting, held, proofs, grants, elections>>

applyChange ==
  /\ inFlight' = FALSE
  /\ UNCHANGED <<creator, born, lease, known, waiting, held, proofs, grants, elections>>

elect ==
  /\ elections < MaxElect /\ elections' = elections + 1
  /\ lease' = [s \in Session |-> 0] /\ known' = {} /\ waiting' = {} /\ inFlight' = FALSE
  /\ UNCHANGED <<creator, born, held, proofs, grants>>

(* What is left of a claim when the state has been asked whether the inode exists. *)
Verified(s, kind) == IF born \/ s = creator \/ ~OK("ClaimsVerified") THEN kind ELSE 0

claimAtNewLeader(s, kind, p) ==
  /\ s \notin known /\ \A c \in waiting : c.s # s
  /\ IF s \in Keyed
     THEN /\ known' = known \cup {s} /\ UNCHANGED waiting
          /\ lease' = [lease EXCEPT ![s] = IF Fits(s, kind) THEN kind ELSE 0]
     ELSE /\ waiting' = waiting \cup {[s |-> s, kind |-> Verified(s, kind), order |-> OrderOf(s, kind, p)]}
          /\ UNCHANGED <<known, lease>>
  /\ UNCHANGED <<creator, born, held, proofs, inFlight, grants, elections>>

(* A leader that knows the session trusts its own table. *)
claimAgain(kind) ==
  /\ Liar \in known /\ ~inFlight
  /\ LET kept == IF ~born THEN Verified(Liar, kind) ELSE Min(kind, lease[Liar])
     IN Fits(Liar, kept) /\ lease' = [lease EXCEPT ![Liar] = kept]
  /\ UNCHANGED <<creator, born, known, waiting, held, proofs, inFlight, grants, elections>>

Later(a, b) == IF OK("ClaimsOrder") THEN a.order > b.order ELSE a.order < b.order

(* Of equal write claims, any may win. *)
settleClaims ==
  /\ waiting # {}
  /\ OK("ClaimsWait") => known \cup {c.s : c \in waiting} = Session
  /\ LET writes == {c \in waiting : c.kind = 2}
         best == {c \in writes : \A d \in writes : ~Later(d, c)}
     IN \E w \in IF best = {} THEN {[s |-> Liar, kind |-> 0, order |-> 0]} ELSE best :
       LET revoked == OK("ClaimsReader") /\ \E r \in waiting : r.kind = 1 /\ r.order > w.order
           wins == w.kind = 2 /\ ~revoked /\ Fits(w.s, 2)
           Kept(c) == IF c.kind = 2 THEN (IF c = w /\ wins THEN 2 ELSE 0)
                      ELSE IF wins \/ ~Fits(c.s, c.kind) THEN 0 ELSE c.kind
       IN lease' = [s \in Session |-> IF \E c \in waiting : c.s = s THEN Kept(CHOOSE c \in waiting : c.s = s) ELSE lease[s]]
  /\ known' = known \cup {c.s : c \in waiting} /\ waiting' = {}
  /\ UNCHANGED <<creator, born, held, proofs, inFlight, grants, elections>>

Next ==
  \/ createLocally \/ admitCreate \/ admitChange \/ applyChange \/ elect \/ settleClaims
  \/ \E s \in Session, kind \in 1..2 : grantWithProof(s, kind)
  \/ \E s \in Session, kind \in 0..1 : lowerLease(s, kind)
  \/ \E s \in Correct : claimAtNewLeader(s, held[s], Latest(s)) \/ \E kind \in 0..1 : giveUp(s, kind)
  \/ \E kind \in 0..2 : claimAgain(kind) \/ \E p \in proofs[Liar] \cup {Forged} : claimAtNewLeader(Liar, kind, p)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
(* No correct client loses a lease that it relies on, and nothing keeps its log from creating the inode. *)
LeaseKept == \A s \in Correct \cap known : IF born THEN lease[s] >= held[s] ELSE Fits(s, held[s])

(* The liar changes nothing that a correct client relies on. *)
Undisturbed == inFlight => \A s \in Correct : held[s] = 0

OneWriter == \A s \in Session : Fits(s, lease[s])
=============================================================================
