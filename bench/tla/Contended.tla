------------------------------ MODULE Contended ------------------------------
(* One contended inode: the access lease of a directory, and the latch that
   changes of its entries, or Writes of a file, share. "Contention" in
   docs/design/protocol.md has the rules.

   One client caches the inode. The other sessions only change it, because the
   leases of two readers do not depend on each other. Whether the inode counts
   as contended is left open at each step. *)
EXTENDS Naturals, Sequences

CONSTANTS
  MaxRead, MaxChange,
  MaxFault,  \* releases, recalls without a change, and reconnects together
  MaxTotal,  \* of all three
  Broken     \* names of rules broken on purpose

VARIABLES
  isDir,
  state,     \* versions of the mode and owner, and of the other attributes
  lease,     \* leader memory: the client's lease
  recall,    \* leader memory: the most that the pending recall leaves, or Idle
  changes,   \* synchronous mutations, in the order of their start
  reads,     \* leader memory: results that have been read and not answered
  up, down,  \* the stream
  held,      \* client: its lease
  access,    \* client: the mode under an access lease, or 0
  attr,      \* client: all attributes under an ordinary lease, or NoAttr
  obeying,   \* client: the most that the recall in progress leaves, or Idle
  open,      \* client: operations without a reply
  void,      \* client: those that were sent before it last gave up a lease
  asked, faults

leader == <<lease, recall, changes, reads>>
client == <<held, access, attr, obeying, open, void>>
vars == <<isDir, state, leader, up, down, client, asked, faults>>

OK(rule) == rule \notin Broken
Min(a, b) == IF a < b THEN a ELSE b
Max(a, b) == IF a < b THEN b ELSE a

None == 0
Access == 1
Read == 2
Write == 3
Idle == 4
NoAttr == [mode |-> 0, rest |-> 0]
Own == 0   \* the id of the client's mutation; reads count from 1

(* A "chmod" latches the inode itself. A "shared" change is one of entries, or a Write. *)
Kinds == {"chmod", "shared"}
Changed(kind) == IF kind = "chmod" THEN [state EXCEPT !.mode = @ + 1] ELSE [state EXCEPT !.rest = @ + 1]
Change(kind, own, phase) == [kind |-> kind, own |-> own, phase |-> phase]
Finished == Change("", FALSE, "done")
Phase(i, phase) == changes' = [changes EXCEPT ![i].phase = phase]
Holders == {i \in DOMAIN changes : changes[i].phase \in {"latched", "recalling", "recalled", "proposed"}}
LatchedItself == \E i \in Holders : changes[i].kind = "chmod"
Latched == \E i \in Holders : OK("SharedLatched") \/ changes[i].kind = "chmod"

Frame(type, id, kind, value) == [type |-> type, id |-> id, kind |-> kind, value |-> value]
Op(id) == Frame("op", id, None, NoAttr)
Lease(type, kind) == Frame(type, 0, kind, NoAttr)
Arrives(stream, type) == stream # <<>> /\ Head(stream).type = type

Room(used, most) == used < most /\ asked + Len(changes) + faults < MaxTotal

Init ==
  /\ isDir \in BOOLEAN /\ state = [mode |-> 1, rest |-> 1]
  /\ lease \in (IF isDir THEN {None, Access, Read} ELSE {None, Read}) /\ held = lease
  /\ access = (IF held = Access THEN 1 ELSE 0) /\ attr = (IF held = Read THEN state ELSE NoAttr)
  /\ recall = Idle /\ obeying = Idle /\ changes = <<>> /\ reads = {}
  /\ up = <<>> /\ down = <<>> /\ open = {} /\ void = {} /\ asked = 0 /\ faults = 0

-----------------------------------------------------------------------------
(* The client *)

askAttributes ==
  /\ Room(asked, MaxRead) /\ attr = NoAttr /\ asked' = asked + 1
  /\ open' = open \cup {asked + 1} /\ up' = Append(up, Op(asked + 1))
  /\ UNCHANGED <<isDir, state, leader, down, held, access, attr, obeying, void, faults>>

sendOwnChange(kind) ==
  /\ Room(Len(changes), MaxChange) /\ Own \notin open
  /\ changes' = Append(changes, Change(kind, TRUE, "sent"))
  /\ open' = open \cup {Own} /\ up' = Append(up, Op(Own))
  /\ attr' = NoAttr /\ access' = (IF kind = "chmod" /\ OK("AccessOwnChmod") THEN 0 ELSE access)
  /\ UNCHANGED <<isDir, state, lease, recall, reads, down, held, obeying, void, asked, faults>>

Stamped(kind) == {[r EXCEPT !.changed = @ \/ kind = "chmod" \/ OK("SharedChanged"), !.itself = @ \/ kind = "chmod"] : r \in reads}

(* The log is not modelled: the change is in the state at once. *)
chmodLocally ==
  /\ Room(Len(changes), MaxChange) /\ held = Write /\ attr # NoAttr /\ obeying = Idle
  /\ changes' = Append(changes, Finished) /\ state' = Changed("chmod") /\ attr' = state' /\ reads' = Stamped("chmod")
  /\ UNCHANGED <<isDir, lease, recall, up, down, held, access, obeying, open, void, asked, faults>>

takeReply ==
  /\ Arrives(down, "reply") /\ down' = Tail(down)
  /\ LET f == Head(down)
         counts == f.kind # None /\ (f.id \notin void \/ (f.kind = Access /\ ~OK("AccessReleased")))
         mutating == Own \in open \ {f.id}
     IN /\ open' = open \ {f.id} /\ void' = void \ {f.id}
        /\ held' = (IF counts THEN Max(held, f.kind) ELSE held)
        /\ access' = CASE counts /\ held' = Access /\ (~mutating \/ ~OK("AccessMutating")) -> f.value.mode
                       [] counts /\ f.kind > Access /\ OK("AccessDropped") -> 0
                       [] OTHER -> access
        /\ attr' = (IF counts /\ f.kind > Access /\ ~mutating /\ attr = NoAttr THEN f.value ELSE attr)
  /\ UNCHANGED <<isDir, state, leader, up, obeying, asked, faults>>

takeRecall ==
  /\ Arrives(down, "recall") /\ down' = Tail(down)
  /\ obeying' = Min(held, Head(down).kind) /\ access' = (IF OK("AccessObeyed") THEN 0 ELSE access)
  /\ UNCHANGED <<isDir, state, leader, up, held, attr, open, void, asked, faults>>

Lower(kind) ==
  /\ held' = Min(held, kind) /\ attr' = NoAttr /\ access' = (IF kind = None THEN 0 ELSE access)
  /\ void' = (IF kind < held THEN open ELSE void)

sendAck ==
  /\ obeying # Idle /\ obeying' = Idle /\ Lower(obeying)
  /\ up' = Append(up, Lease("ack", IF obeying = None THEN None ELSE Read))
  /\ UNCHANGED <<isDir, state, leader, down, open, asked, faults>>

sendRelease ==
  /\ Room(faults, MaxFault) /\ faults' = faults + 1 /\ held # None /\ obeying = Idle /\ Own \notin open
  /\ Lower(None) /\ up' = Append(up, Lease("release", None))
  /\ UNCHANGED <<isDir, state, leader, down, obeying, open, asked>>

-----------------------------------------------------------------------------
(* The leader *)

receiveOp ==
  /\ Arrives(up, "op") /\ up' = Tail(up)
  /\ IF Head(up).id = Own
     THEN \E i \in DOMAIN changes : changes[i].phase = "sent" /\ Phase(i, "queued") /\ UNCHANGED reads
     ELSE reads' = reads \cup {[id |-> Head(up).id, value |-> state, changed |-> FALSE, itself |-> FALSE]} /\ UNCHANGED changes
  /\ UNCHANGED <<isDir, state, lease, recall, down, client, asked, faults>>

Reply(id, kind, value) == down' = Append(down, Frame("reply", id, kind, IF kind = None THEN NoAttr ELSE value))
Refuse(id) == Reply(id, None, NoAttr) /\ UNCHANGED lease

GrantOrdinary(id, kind, value) ==
  /\ recall = Idle /\ Reply(id, Max(lease, kind), value)
  /\ lease' = (IF lease = Access /\ ~OK("AccessRaised") THEN Access ELSE Max(lease, kind))

GrantAccess(r) ==
  /\ isDir
  /\ OK("AccessRevoking") => recall = Idle
  /\ OK("AccessOrdinary") => lease <= Access
  /\ OK("AccessLatched") => ~LatchedItself
  /\ OK("AccessChanged") => ~r.itself
  /\ lease' = Access /\ Reply(r.id, Access, r.value)

answerAttributes(r) ==
  /\ reads' = reads \ {r}
  /\ \/ Refuse(r.id)
     \/ GrantAccess(r)
     \/ ~Latched /\ ~r.changed /\ \E kind \in {Read, Write} : GrantOrdinary(r.id, kind, r.value)
     \/ isDir /\ ~LatchedItself /\ ~r.itself /\ GrantOrdinary(r.id, Read, NoAttr)   \* as for a Lookup of another name
  /\ UNCHANGED <<isDir, state, recall, changes, up, client, asked, faults>>

Admits(kind) == Holders = {} \/ (kind = "shared" /\ ~LatchedItself)

latchOwn(i) ==
  /\ changes[i].phase = "queued" /\ Admits(changes[i].kind) /\ Phase(i, "latched")
  /\ UNCHANGED <<isDir, state, lease, recall, reads, up, down, client, asked, faults>>

latchOther(kind) ==
  /\ Room(Len(changes), MaxChange) /\ Admits(kind)
  /\ changes' = Append(changes, Change(kind, FALSE, IF Holders # {} /\ ~OK("SharedRecalls") THEN "proposed" ELSE "latched"))
  /\ UNCHANGED <<isDir, state, lease, recall, reads, up, down, client, asked, faults>>

Conflicts(c) ==
  /\ ~c.own /\ lease # None /\ (c.phase = "latched" \/ lease = Write)
  /\ lease = Access => c.kind = "chmod" /\ OK("AccessRecalled")

SendRecall(kind) == recall = Idle /\ recall' = kind /\ down' = Append(down, Lease("recall", kind))

(* A recall leaves a read lease without attributes, unless the inode is contended or its content changes. *)
recallOrPropose(i) ==
  /\ changes[i].phase \in {"latched", "recalled"}
  /\ IF Conflicts(changes[i])
     THEN /\ Phase(i, "recalling")
          /\ \/ SendRecall(None)
             \/ (isDir \/ changes[i].kind = "chmod") /\ SendRecall(Read)
             \/ recall = None /\ UNCHANGED <<recall, down>>   \* it waits for the same Ack
     ELSE Phase(i, "proposed") /\ UNCHANGED <<recall, down>>
  /\ UNCHANGED <<isDir, state, lease, reads, up, client, asked, faults>>

recallOverLimit ==
  /\ Room(faults, MaxFault) /\ faults' = faults + 1 /\ lease # None /\ SendRecall(None)
  /\ UNCHANGED <<isDir, state, lease, changes, reads, up, client, asked>>

Woken == [i \in DOMAIN changes |-> IF changes[i].phase = "recalling" THEN [changes[i] EXCEPT !.phase = "recalled"] ELSE changes[i]]

receiveAck ==
  /\ Arrives(up, "ack") /\ up' = Tail(up)
  /\ lease' = Min(lease, Min(recall, Head(up).kind)) /\ recall' = Idle /\ changes' = Woken
  /\ UNCHANGED <<isDir, state, reads, down, client, asked, faults>>

receiveRelease ==
  /\ Arrives(up, "release") /\ up' = Tail(up) /\ lease' = None
  /\ UNCHANGED <<isDir, state, recall, changes, reads, down, client, asked, faults>>

commitChange(i) ==
  /\ changes[i].phase = "proposed" /\ changes' = [changes EXCEPT ![i] = Finished]
  /\ state' = Changed(changes[i].kind) /\ reads' = Stamped(changes[i].kind)
  /\ IF changes[i].own
     THEN \/ Refuse(Own)
          \/ (OK("SharedReply") => Holders = {i}) /\ GrantOrdinary(Own, Read, state')
     ELSE UNCHANGED <<lease, down>>
  /\ UNCHANGED <<isDir, recall, up, client, asked, faults>>

-----------------------------------------------------------------------------
(* All frames in flight are lost. The client claims an access lease as a read lease, and sends its
   operations again. A mutation that has been applied gets its recorded reply, which grants nothing. *)
reconnect ==
  /\ Room(faults, MaxFault) /\ faults' = faults + 1 /\ obeying' = Idle /\ reads' = {}
  /\ lease' = (IF held # Access THEN held ELSE IF OK("AccessClaimed") THEN Read ELSE None)
  /\ LET own == {changes[i].phase : i \in {j \in DOMAIN changes : changes[j].own}}
         resent == recall # Idle /\ lease' # None
         Unanswered(f) == f.id \in open /\ (f.id = Own => own = {"sent"})
     IN /\ up' = SelectSeq([n \in 1..MaxRead + 1 |-> Op(n - 1)], Unanswered)
        /\ down' = (IF resent THEN <<Lease("recall", recall)>> ELSE <<>>)
                   \o (IF Own \in open /\ own = {} THEN <<Frame("reply", Own, None, NoAttr)>> ELSE <<>>)
        /\ recall' = (IF resent THEN recall ELSE Idle) /\ changes' = (IF resent THEN changes ELSE Woken)
  /\ UNCHANGED <<isDir, state, held, access, attr, open, void, asked>>

(* Any other state without a step is a deadlock. *)
Quiet == open = {} /\ recall = Idle /\ (\A i \in DOMAIN changes : changes[i] = Finished) /\ UNCHANGED vars

Next ==
  \/ askAttributes \/ chmodLocally \/ takeReply \/ takeRecall \/ sendAck \/ sendRelease
  \/ receiveOp \/ receiveAck \/ receiveRelease \/ recallOverLimit \/ reconnect \/ Quiet
  \/ \E kind \in Kinds : sendOwnChange(kind) \/ latchOther(kind)
  \/ \E i \in DOMAIN changes : latchOwn(i) \/ recallOrPropose(i) \/ commitChange(i)
  \/ \E r \in reads : answerAttributes(r)

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
(* What the client would answer by itself is what the state has. *)
ModeCurrent == access \in {0, state.mode}
AttrCurrent == attr \in {NoAttr, state}

(* The leader knows of every lease that the client relies on. *)
LeaseKnown == held <= lease
=============================================================================
