------------------------------- MODULE Absence -------------------------------
(* The absence of names under the access lease of a contended directory: FindAbsent in
   docs/design/protocol.md. Contended.tla has the access lease itself. Here the client always
   has one, and its recalls only make it forget the names. *)
EXTENDS Naturals, Sequences

CONSTANTS Names, MaxQuery, Broken

VARIABLES
  exists,    \* the names in the directory
  phase,     \* of the creation of each name
  own,       \* the names that the client creates
  covered,   \* leader memory: the names of its last reply
  reads,     \* leader memory: results that have been read and not answered
  up, down,  \* the stream
  absent,    \* client: the names that it answers by itself
  open,      \* client: queries without a reply
  void,      \* client: those whose replies it will ignore
  asked

client == <<own, absent, open, void, asked>>
vars == <<exists, phase, covered, reads, up, down, client>>

OK(rule) == rule \notin Broken
Frame(type, id, names) == [type |-> type, id |-> id, names |-> names]
Arrives(stream, type) == stream # <<>> /\ Head(stream).type = type
Phase(n, p) == phase' = [phase EXCEPT ![n] = p]

Init ==
  /\ exists = {} /\ phase = [n \in Names |-> "none"] /\ own = {} /\ covered = {} /\ reads = {}
  /\ up = <<>> /\ down = <<>> /\ absent = {} /\ open = {} /\ void = {} /\ asked = 0

Forget(rule) == IF OK(rule) THEN absent' = {} /\ void' = open ELSE UNCHANGED <<absent, void>>

sendQuery(names) ==
  /\ asked < MaxQuery /\ asked' = asked + 1 /\ (OK("AbsenceOneQuery") => open = {})
  /\ Forget("AbsenceReplaced") /\ open' = open \cup {asked + 1} /\ up' = Append(up, Frame("query", asked + 1, names))
  /\ \A n \in own : phase[n] = "done"
  /\ UNCHANGED <<exists, phase, own, covered, reads, down>>

sendOwnCreation(n) ==
  /\ phase[n] = "none" /\ Phase(n, "proposed") /\ own' = own \cup {n} /\ Forget("AbsenceOwn")
  /\ UNCHANGED <<exists, covered, reads, up, down, open, asked>>

takeReply ==
  /\ Arrives(down, "reply") /\ down' = Tail(down) /\ open' = open \ {Head(down).id}
  /\ absent' = (IF Head(down).id \in void THEN absent ELSE Head(down).names)
  /\ UNCHANGED <<exists, phase, own, covered, reads, up, void, asked>>

takeRecall ==
  /\ Arrives(down, "recall") /\ down' = Tail(down) /\ Forget("AbsenceObeyed")
  /\ up' = Append(up, Frame("ack", 0, Head(down).names))
  /\ UNCHANGED <<exists, phase, own, covered, reads, open, asked>>

receiveQuery ==
  /\ Arrives(up, "query") /\ up' = Tail(up) /\ reads' = reads \cup {[Head(up) EXCEPT !.names = @ \ exists]}
  /\ UNCHANGED <<exists, phase, covered, down, client>>

(* A name is left out if it is latched, or has changed since it was read. *)
answerQuery(r) ==
  /\ reads' = reads \ {r}
  /\ covered' = {n \in r.names : phase[n] = "none" \/ ~OK("AbsenceCurrent")}
  /\ down' = Append(down, Frame("reply", r.id, covered'))
  /\ UNCHANGED <<exists, phase, up, client>>

latchOther(n) ==
  /\ phase[n] = "none"
  /\ IF n \in covered /\ OK("AbsenceRecalled")
     THEN Phase(n, "recalling") /\ down' = Append(down, Frame("recall", 0, {n}))
     ELSE Phase(n, "proposed") /\ UNCHANGED down
  /\ UNCHANGED <<exists, covered, reads, up, client>>

receiveAck ==
  /\ Arrives(up, "ack") /\ up' = Tail(up) /\ \E n \in Head(up).names : Phase(n, "proposed")
  /\ UNCHANGED <<exists, covered, reads, down, client>>

commit(n) ==
  /\ phase[n] = "proposed" /\ Phase(n, "done") /\ exists' = exists \cup {n}
  /\ UNCHANGED <<covered, reads, up, down, client>>

(* Any other state without a step is a deadlock. *)
Quiet == exists = Names /\ UNCHANGED vars

Next ==
  \/ takeReply \/ takeRecall \/ receiveQuery \/ receiveAck \/ Quiet
  \/ \E names \in SUBSET Names : sendQuery(names)
  \/ \E n \in Names : sendOwnCreation(n) \/ latchOther(n) \/ commit(n)
  \/ \E r \in reads : answerQuery(r)

Spec == Init /\ [][Next]_vars

AbsenceCurrent == absent \cap exists = {}
=============================================================================
