------------------------------ MODULE DriveLease ------------------------------
(* The drive lease (rules S12 and C14 in docs/design/protocol.md). One mount reads a file, upgrades its
   lease and changes the file, while another client reads or changes the same file, or a snapshot is
   taken. The stream may break, and the leader may change. Content is a version number. *)
EXTENDS Naturals, Sequences

CONSTANTS MaxOps, MaxOthers, MaxFaults, Broken

None == 0
Read == 1
Write == 2

VARIABLES
  stored,     \* the version in the replicated state
  done,       \* the highest version that an application was answered with
  kind,       \* leader: the mount's lease, as others must respect it
  logKind,    \* leader: the lease against which its records are checked
  drive,      \* leader: the mount may be upgrading
  recalls,    \* leader: "drive", and the mode of a recall of the file, until they are complete
  queue,      \* leader: records to apply, and what waits for them, in order
  other,      \* leader: the other client's request, and how far it is
  up, down,   \* the stream
  held,       \* mount: its lease on the file
  version,    \* mount: what it caches
  log,        \* mount: the versions of its records that are not applied
  sent,       \* mount: how many of these are on the current stream
  grantedBy,  \* mount: the request that got the drive lease, or 0
  lowered,    \* mount: the last request before it lowered its lease
  ops,        \* mount: the id of its last request
  changes, others, faults, wrong

leader == <<kind, logKind, drive, recalls, queue>>
mount == <<held, version, log, sent, grantedBy, lowered, ops>>
budget == <<changes, others, faults>>
vars == <<stored, done, leader, other, up, down, mount, budget, wrong>>

OK(rule) == rule \notin Broken
Min(a, b) == IF a < b THEN a ELSE b
Max(a, b) == IF a > b THEN a ELSE b
Frame(type, n, v) == [type |-> type, n |-> n, v |-> v]
Arrives(stream, type) == stream # <<>> /\ Head(stream).type = type
Idle == [what |-> "none", phase |-> "none", floor |-> 0]
After(mode) == CASE mode = "query" -> Write [] mode = "downgrade" -> Read [] mode = "release" -> None
Unsent == [i \in 1..Len(log) - sent |-> Frame("record", 0, log[sent + i])]
Waiting(type) == \E i \in 1..Len(queue) : queue[i].type = type

Init ==
  /\ stored = 0 /\ done = 0 /\ kind = Read /\ logKind = Read /\ drive = FALSE /\ recalls = {} /\ queue = <<>>
  /\ other = Idle /\ up = <<>> /\ down = <<>> /\ held = Read /\ version = 0 /\ log = <<>> /\ sent = 0
  /\ grantedBy = 0 /\ lowered = 0 /\ ops = 0 /\ changes = 0 /\ others = 0 /\ faults = 0 /\ wrong = "nothing"

(* The mount. An Acquire of any inode can bring the drive lease. *)
sendAcquire ==
  /\ ops < MaxOps /\ ops' = ops + 1 /\ up' = Append(up, Frame("acquire", ops + 1, 0))
  /\ UNCHANGED <<stored, done, leader, other, down, held, version, log, sent, grantedBy, lowered, budget, wrong>>

takeDriveLease ==
  /\ Arrives(down, "grant") /\ down' = Tail(down) /\ grantedBy' = Head(down).n
  /\ UNCHANGED <<stored, done, leader, other, up, held, version, log, sent, lowered, ops, budget, wrong>>

upgradeAndChange ==
  /\ changes < 2 /\ changes' = changes + 1
  /\ held = Write \/ (held = Read /\ grantedBy > (IF OK("DriveLowered") THEN lowered ELSE 0))
  /\ held' = Write /\ version' = version + 1 /\ done' = Max(done, version + 1) /\ log' = Append(log, version + 1)
  /\ UNCHANGED <<stored, leader, other, up, down, sent, grantedBy, lowered, ops, others, faults, wrong>>

sendLog ==
  /\ sent < Len(log) /\ up' = up \o Unsent /\ sent' = Len(log)
  /\ UNCHANGED <<stored, done, leader, other, down, held, version, log, grantedBy, lowered, ops, budget, wrong>>

downgradeUnasked ==
  /\ held = Write /\ held' = Read /\ lowered' = ops /\ sent' = Len(log)
  /\ up' = Append(up \o Unsent, Frame("release", Read, 0))
  /\ UNCHANGED <<stored, done, leader, other, down, version, log, grantedBy, ops, budget, wrong>>

returnDriveLease ==
  /\ Arrives(down, "drive") /\ down' = Tail(down) /\ grantedBy' = 0
  /\ up' = Append(up, Frame("returned", IF OK("DriveReported") THEN held ELSE Read, 0))
  /\ UNCHANGED <<stored, done, leader, other, held, version, log, sent, lowered, ops, budget, wrong>>

obeyRecall(mode) ==
  /\ Arrives(down, mode) /\ down' = Tail(down) /\ held' = Min(held, After(mode)) /\ sent' = Len(log)
  /\ lowered' = (IF held' < held THEN ops ELSE lowered)
  /\ up' = Append(up \o Unsent, Frame("ack", After(mode), 0))
  /\ UNCHANGED <<stored, done, leader, other, version, log, grantedBy, ops, budget, wrong>>

(* The leader. *)
Possible == IF kind = Read /\ drive /\ OK("DrivePossible") THEN Write ELSE kind
Upgrades == drive /\ logKind = Read

answerAcquire ==
  /\ Arrives(up, "acquire") /\ up' = Tail(up)
  /\ IF /\ other.phase = "none" \/ other.what = "read" \/ ~OK("DriveLatched")
        /\ recalls = {} /\ (~Waiting("lower") \/ ~OK("DriveDowngrading"))
     THEN drive' = TRUE /\ down' = Append(down, Frame("grant", Head(up).n, 0))
     ELSE UNCHANGED <<drive, down>>
  /\ UNCHANGED <<stored, done, kind, logKind, recalls, queue, other, mount, budget, wrong>>

admitUpgraded ==
  /\ Arrives(up, "record") /\ up' = Tail(up) /\ queue' = Append(queue, Head(up))
  /\ IF Upgrades THEN kind' = Write /\ logKind' = Write ELSE UNCHANGED <<kind, logKind>>
  /\ wrong' = (IF logKind' = Write THEN wrong ELSE "refused")
  /\ UNCHANGED <<stored, done, drive, recalls, other, down, mount, budget>>

receiveUpgrades ==
  /\ Arrives(up, "returned") /\ up' = Tail(up) /\ drive' = FALSE /\ recalls' = recalls \ {"drive"}
  /\ IF Upgrades /\ Head(up).n = Write THEN kind' = Write /\ logKind' = Write ELSE UNCHANGED <<kind, logKind>>
  /\ UNCHANGED <<stored, done, queue, other, down, mount, budget, wrong>>

(* An Ack or Release takes effect when the records before it are applied. *)
receiveLowering ==
  /\ (Arrives(up, "ack") \/ Arrives(up, "release")) /\ up' = Tail(up) /\ logKind' = Min(logKind, Head(up).n)
  /\ queue' = Append(queue, Frame(IF Head(up).type = "ack" THEN "complete" ELSE "lower", Head(up).n, 0))
  /\ UNCHANGED <<stored, done, kind, drive, recalls, other, down, mount, budget, wrong>>

(* The mount learns of it at once: when it does decides nothing here. *)
applyRecord ==
  /\ Arrives(queue, "record") /\ queue' = Tail(queue) /\ stored' = Head(queue).v /\ log' = Tail(log) /\ sent' = sent - 1
  /\ wrong' = (IF Head(queue).v = stored + 1 THEN wrong ELSE "overwritten")
  /\ UNCHANGED <<done, kind, logKind, drive, recalls, other, up, down, held, version, grantedBy, lowered, ops, budget>>

finishLowering ==
  /\ (Arrives(queue, "lower") \/ Arrives(queue, "complete")) /\ queue' = Tail(queue) /\ kind' = Min(kind, Head(queue).n)
  /\ logKind' = Min(logKind, kind')
  /\ IF Head(queue).type = "complete"
     THEN recalls' = recalls \cap {"drive"} /\ other' = [other EXCEPT !.phase = "recalled"]
     ELSE UNCHANGED <<recalls, other>>
  /\ UNCHANGED <<stored, done, drive, up, down, mount, budget, wrong>>

(* The other client. A change of the file's attributes leaves the mount a read lease. *)
startOther(what) ==
  /\ other = Idle /\ others < MaxOthers /\ others' = others + 1
  /\ other' = [what |-> what, phase |-> "new", floor |-> done]
  /\ UNCHANGED <<stored, done, leader, up, down, mount, changes, faults, wrong>>

InTheWay ==
  CASE other.what = "read" -> other.phase = "new" /\ Possible = Write
    [] other.what = "snapshot" -> kind = Write \/ drive
    [] other.what = "change" -> kind > None

recallForOther(mode) ==
  /\ other.phase \in {"new", "recalled"} /\ InTheWay /\ other' = [other EXCEPT !.phase = "recalling"]
  /\ (other.what = "change") = (mode = "release") /\ (other.what = "snapshot" => mode = "downgrade")
  /\ LET first == IF drive /\ "drive" \notin recalls THEN {"drive"} ELSE {} IN
     /\ recalls' = recalls \cup first \cup {mode}
     /\ down' = down \o (IF first = {} THEN <<>> ELSE <<Frame("drive", 0, 0)>>) \o <<Frame(mode, 0, 0)>>
  /\ UNCHANGED <<stored, done, kind, logKind, drive, queue, up, mount, budget, wrong>>

proposeOther ==
  /\ other.phase \in {"new", "recalled"} /\ ~InTheWay /\ other' = [other EXCEPT !.phase = "proposed"]
  /\ UNCHANGED <<stored, done, leader, up, down, mount, budget, wrong>>

(* Nothing is changed locally while a snapshot is being committed. *)
finishOther ==
  /\ other.phase = "proposed" /\ other' = Idle
  /\ wrong' = (IF stored < (IF other.what = "read" THEN other.floor ELSE done) THEN "stale" ELSE wrong)
  /\ IF other.what = "change" THEN stored' = stored + 1 /\ done' = stored + 1 ELSE UNCHANGED <<stored, done>>
  /\ UNCHANGED <<leader, up, down, mount, budget>>

(* The drive lease ends with its stream. The leader that granted it accepts the claims of upgraded leases. *)
Claim == IF log # <<>> THEN Write ELSE held
Restarted == IF other.phase = "recalling" THEN [other EXCEPT !.phase = "new"] ELSE other

reclaimUpgrades ==
  /\ faults < MaxFaults /\ faults' = faults + 1 /\ queue = <<>> /\ up' = <<>> /\ down' = <<>>
  /\ kind' = Min(Claim, IF Upgrades /\ OK("DriveClaimed") THEN Write ELSE kind) /\ logKind' = kind'
  /\ drive' = FALSE /\ recalls' = {} /\ other' = Restarted /\ grantedBy' = 0 /\ sent' = 0
  /\ UNCHANGED <<stored, done, queue, held, version, log, lowered, ops, changes, others, wrong>>

(* A new leader takes the mount's leases from its predecessor, and serves a read before the mount is back. *)
readAtSuccessor ==
  /\ faults < MaxFaults /\ faults' = faults + 1
  /\ (IF OK("DriveSucceeded") THEN Possible ELSE kind) < Write
  /\ wrong' = (IF stored < done THEN "stale" ELSE wrong)
  /\ UNCHANGED <<stored, done, leader, other, up, down, mount, changes, others>>

(* Any other state without a step is a deadlock. *)
Quiet == other = Idle /\ log = <<>> /\ recalls = {} /\ UNCHANGED vars

Modes == {"query", "downgrade", "release"}

Next ==
  \/ sendAcquire \/ takeDriveLease \/ upgradeAndChange \/ sendLog \/ downgradeUnasked \/ returnDriveLease
  \/ answerAcquire \/ admitUpgraded \/ receiveUpgrades \/ receiveLowering \/ applyRecord \/ finishLowering
  \/ proposeOther \/ finishOther \/ reclaimUpgrades \/ readAtSuccessor \/ Quiet
  \/ \E mode \in Modes : obeyRecall(mode) \/ recallForOther(mode)
  \/ \E what \in {"read", "snapshot", "change"} : startOther(what)

Spec == Init /\ [][Next]_vars

NoStaleOther == wrong # "stale"
UpgradesAccepted == wrong \notin {"refused", "overwritten"}
LeaderKnowsEnough == held <= Possible \/ ~OK("DrivePossible")
MountIsCurrent == held > None => version = done
=============================================================================
