-------------------------------- MODULE Pins --------------------------------
(* Rule S6 by itself: an inode without a name lives as long as somebody may use it.
   One session makes it, others look it up and forget it, somebody removes its name,
   while streams break, leaders change and sessions end. Everything counts here:
   frames that cross leave the server with too many or too few references. *)
EXTENDS Naturals, FiniteSets, TLC

CONSTANTS
  Session,
  MaxLook, MaxBreak, MaxElect, MaxExpire, \* events in one behaviour
  Broken                                  \* names of rules broken on purpose

VARIABLES
  life,     \* state: "none", "named", "orphan", "stamped" (step two), "gone"
  stamp,    \* state: sessions that may still use a stamped orphan
  recorded, \* state: the outcome of the Make, kept until its caller has it
  op,       \* the Make: who calls, and where it stands
  pin,      \* leader memory: entries given to a session and not given back
  known,    \* leader memory: sessions that have declared their pins
  reading,  \* leader memory: reads that have seen the name and are not answered
  alive,    \* sessions not ended
  conn,     \* sessions whose stream leads to the leader
  down,     \* entries on their way to a session
  back,     \* references on their way back, in Unpins
  told,     \* what the Reclaim under way declares
  refs,     \* entries that the session's kernel has taken and not forgotten
  bud       \* what is left of the budgets

vars == <<life, stamp, recorded, op, pin, known, reading, alive, conn, down, back, told, refs, bud>>
state == <<life, stamp, recorded>>
leader == <<pin, known, reading>>
wires == <<conn, down, back, told>>

OK(rule) == rule \notin Broken
Zero == [s \in Session |-> 0]
Served(s) == s \in alive /\ s \in conn /\ s \in known \* its frames come behind its Reclaim

Init ==
  /\ life = "none" /\ stamp = {} /\ recorded = FALSE
  /\ op \in {[s |-> s, st |-> "sent"] : s \in Session}
  /\ pin = Zero /\ known = Session /\ reading = Zero
  /\ alive = Session /\ conn = Session
  /\ down = Zero /\ back = Zero /\ told = Zero /\ refs = Zero
  /\ bud = [look |-> MaxLook, brk |-> MaxBreak, elect |-> MaxElect, expire |-> MaxExpire]

-----------------------------------------------------------------------------
(* The Make: executed once, answered as often as it is sent. *)
make ==
  /\ op.st = "sent" /\ Served(op.s)
  /\ life = "none" \/ recorded
  /\ life' = IF life = "none" THEN "named" ELSE life
  /\ recorded' = TRUE
  /\ op' = [op EXCEPT !.st = "rep"]
  /\ pin' = [pin EXCEPT ![op.s] = @ + 1]
  /\ UNCHANGED <<stamp, known, reading, alive, wires, refs, bud>>

takeMade ==
  /\ op.st = "rep" /\ op.s \in alive
  /\ op' = [op EXCEPT !.st = "got"]
  /\ refs' = [refs EXCEPT ![op.s] = @ + 1]
  /\ UNCHANGED <<state, leader, alive, wires, bud>>

acknowledge ==
  /\ op.st = "got" /\ Served(op.s)
  /\ op' = [op EXCEPT !.st = "over"]
  /\ recorded' = FALSE
  /\ UNCHANGED <<life, stamp, leader, alive, wires, refs, bud>>

-----------------------------------------------------------------------------
(* Entries that reads give, and their way back. *)
look(s) ==
  /\ bud.look > 0 /\ Served(s) /\ life = "named"
  /\ reading' = [reading EXCEPT ![s] = @ + 1]
  /\ bud' = [bud EXCEPT !.look = @ - 1]
  /\ UNCHANGED <<state, op, pin, known, alive, wires, refs>>

answerLook(s) ==
  /\ reading[s] > 0 /\ Served(s)
  /\ reading' = [reading EXCEPT ![s] = @ - 1]
  /\ pin' = [pin EXCEPT ![s] = @ + 1]
  /\ down' = [down EXCEPT ![s] = @ + 1]
  /\ UNCHANGED <<state, op, known, alive, conn, back, told, refs, bud>>

takeEntry(s) ==
  /\ down[s] > 0 /\ s \in alive
  /\ down' = [down EXCEPT ![s] = @ - 1]
  /\ refs' = [refs EXCEPT ![s] = @ + 1]
  /\ UNCHANGED <<state, op, leader, alive, conn, back, told, bud>>

forget(s) == \* the kernel gives back all that it was given
  /\ refs[s] > 0
  /\ back' = [back EXCEPT ![s] = @ + refs[s]]
  /\ refs' = [refs EXCEPT ![s] = 0]
  /\ UNCHANGED <<state, op, leader, alive, conn, down, told, bud>>

unpin(s) ==
  /\ back[s] > 0 /\ Served(s)
  /\ pin' = [pin EXCEPT ![s] = @ - back[s]]
  /\ back' = [back EXCEPT ![s] = 0]
  /\ UNCHANGED <<state, op, known, reading, alive, conn, down, told, refs, bud>>

-----------------------------------------------------------------------------
(* The end of an inode, in two steps. *)
Holds(s) == pin[s] > 0 \/ (OK("Recorded") /\ recorded /\ op.s = s)

unlink ==
  /\ life = "named"
  /\ life' = "orphan"
  /\ UNCHANGED <<stamp, recorded, op, leader, alive, wires, refs, bud>>

resolve == \* nobody can gain a pin any more, and all are known
  /\ life = "orphan"
  /\ OK("Declared") => alive \subseteq known
  /\ OK("Readers") => \A s \in alive : reading[s] = 0
  /\ life' = "stamped"
  /\ stamp' = {s \in alive : Holds(s)}
  /\ UNCHANGED <<recorded, op, leader, alive, wires, refs, bud>>

unstamp(s) ==
  /\ s \in stamp
  /\ s \notin alive \/ (s \in known /\ ~Holds(s))
  /\ stamp' = stamp \ {s}
  /\ UNCHANGED <<life, recorded, op, leader, alive, wires, refs, bud>>

reclaim ==
  /\ life = "stamped" /\ stamp = {}
  /\ life' = "gone"
  /\ UNCHANGED <<stamp, recorded, op, leader, alive, wires, refs, bud>>

-----------------------------------------------------------------------------
(* Faults. *)
newLeader ==
  /\ bud.elect > 0
  /\ bud' = [bud EXCEPT !.elect = @ - 1]
  /\ pin' = Zero /\ known' = {} /\ reading' = Zero /\ conn' = {}
  /\ UNCHANGED <<state, op, alive, down, back, told, refs>>

newStream(s) == \* what was under way is lost; what the kernel has is declared anew
  /\ s \in alive
  /\ s \notin conn \/ bud.brk > 0
  /\ bud' = IF s \in conn THEN [bud EXCEPT !.brk = @ - 1] ELSE bud
  /\ conn' = conn \cup {s} /\ known' = known \ {s}
  /\ pin' = [pin EXCEPT ![s] = 0] /\ reading' = [reading EXCEPT ![s] = 0]
  /\ down' = [down EXCEPT ![s] = 0] /\ back' = [back EXCEPT ![s] = 0]
  /\ told' = [told EXCEPT ![s] = IF OK("Reclaim") THEN refs[s] ELSE 0]
  /\ op' = IF op.s = s /\ op.st = "rep" THEN [op EXCEPT !.st = "sent"] ELSE op
  /\ UNCHANGED <<state, alive, refs>>

declare(s) ==
  /\ s \in alive /\ s \in conn /\ s \notin known
  /\ known' = known \cup {s}
  /\ pin' = [pin EXCEPT ![s] = told[s]]
  /\ told' = [told EXCEPT ![s] = 0]
  /\ UNCHANGED <<state, op, reading, alive, conn, down, back, refs, bud>>

expire(s) ==
  /\ bud.expire > 0 /\ s \in alive
  /\ bud' = [bud EXCEPT !.expire = @ - 1]
  /\ alive' = alive \ {s}
  /\ pin' = [pin EXCEPT ![s] = 0] /\ reading' = [reading EXCEPT ![s] = 0]
  /\ down' = [down EXCEPT ![s] = 0] /\ back' = [back EXCEPT ![s] = 0] /\ refs' = [refs EXCEPT ![s] = 0]
  /\ op' = IF op.s = s THEN [op EXCEPT !.st = "over"] ELSE op
  /\ recorded' = (recorded /\ op.s # s)
  /\ UNCHANGED <<life, stamp, known, conn, told>>

-----------------------------------------------------------------------------
(* All that can end has ended: an orphan that stays is a deadlock. *)
quiet ==
  /\ life \in {"none", "named", "gone"} /\ op.st = "over"
  /\ down = Zero /\ back = Zero
  /\ UNCHANGED vars

Next == \/ make \/ takeMade \/ acknowledge \/ unlink \/ resolve \/ reclaim \/ newLeader \/ quiet
        \/ \E s \in Session : \/ look(s) \/ answerLook(s) \/ takeEntry(s) \/ forget(s) \/ unpin(s)
                              \/ unstamp(s) \/ newStream(s) \/ declare(s) \/ expire(s)
Spec == Init /\ [][Next]_vars
Symmetry == Permutations(Session)

\* Whoever refers to the inode, or is about to, finds it.
Referenced == \A s \in alive :
  refs[s] > 0 \/ down[s] > 0 \/ (op.s = s /\ op.st = "rep") => life \in {"named", "orphan", "stamped"}
\* The leader never counts fewer references than there are.
Counted == \A s \in alive : Served(s) => pin[s] >= refs[s]
=============================================================================
