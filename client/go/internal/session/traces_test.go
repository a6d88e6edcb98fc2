package session

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// tracer runs the steps that client/traces/README.md defines.
type tracer struct {
	machine *Machine
	now     time.Time
	calls   map[string]*Call
	claims  map[string]*claimEntry
	// sent has each name's latest request.
	sent map[string]*sessionpb.Request
}

func (r *tracer) step(words []string) string {
	m := r.machine
	number := func(index int) uint64 {
		value, _ := strconv.ParseUint(words[index], 10, 64)
		return value
	}
	switch name := words[min(1, len(words)-1)]; words[0] {
	case "at":
		r.now = time.UnixMilli(int64(number(1)))
	case "write", "read":
		r.calls[name] = &Call{Operation: []byte(name), Kind: map[string]Kind{"write": Write, "read": Read}[words[0]]}
		m.Submit(r.calls[name])
	case "claim":
		r.claims[name] = &claimEntry{subject: []byte(name), onChange: func() {}}
		m.claims.submit(r.claims[name])
	case "abandon":
		m.Abandon(r.calls[name])
	case "release":
		r.claims[name].intent = sessionpb.Claim_INTENT_RELEASE
		m.claims.submit(r.claims[name])
	case "connect":
		first := m.Connect(timeout)
		if resume := first.Connect.Resume; resume != nil {
			return fmt.Sprintf("resume=%d ack=%d", resume.SessionId, first.Acknowledged)
		}
		return fmt.Sprintf("new ack=%d", first.Acknowledged)
	case "connected":
		words = append(words, "10000")
		m.Attach(&sessionpb.Connected{SessionId: number(1), LastAppliedWrite: number(2), TimeoutMs: uint32(number(3))}, r.now)
	case "read-only":
		m.Attach(&sessionpb.Connected{ReadOnly: &pb.ErrorDetail{}, TimeoutMs: 10_000}, r.now)
	case "frame":
		all := m.NextFrame(r.now)
		for next := m.NextFrame(r.now); next != nil; next = m.NextFrame(r.now) {
			all.Requests = append(all.Requests, next.Requests...)
		}
		return r.describe(all)
	case "reply":
		reply := &sessionpb.Reply{Xid: r.sent[name].Xid, WriteNumber: r.sent[name].WriteNumber}
		return r.receive(&sessionpb.ServerMessage{Message: &sessionpb.ServerMessage_Reply{Reply: reply}})
	case "acknowledge":
		latest := &sessionpb.HeartbeatAnswer{Sequence: m.heartbeats.sequence}
		return r.receive(&sessionpb.ServerMessage{Message: &sessionpb.ServerMessage_Heartbeat{Heartbeat: latest}})
	case "extended":
		m.heartbeats.confirm(r.now)
	case "notice", "deny":
		state := sessionpb.Notice_State(sessionpb.Notice_State_value["STATE_"+strings.ToUpper(words[2])])
		notice := &sessionpb.Notice{Xid: r.sent[name].Xid, State: state, Token: number(3)}
		if words[0] == "deny" {
			notice.Error = &pb.ErrorDetail{Kind: pb.ErrorKind_ERROR_KIND_NO_AUTH}
		}
		m.Receive(&sessionpb.ServerFrame{Notices: []*sessionpb.Notice{notice}})
	case "detach":
		m.Detach()
	case "expire":
		m.End()
	case "outcome":
		return r.outcome(name)
	case "valid-until":
		return fmt.Sprint(m.heartbeats.validUntil().UnixMilli())
	default:
		return "an unknown step"
	}
	return ""
}

func (r *tracer) receive(message *sessionpb.ServerMessage) string {
	return r.machine.Receive(&sessionpb.ServerFrame{Messages: []*sessionpb.ServerMessage{message}}).GetDetail()
}

func (r *tracer) describe(frame *sessionpb.ClientFrame) string {
	if frame == nil {
		return "none"
	}
	var parts []string
	if frame.Heartbeat != nil {
		parts = append(parts, "heartbeat")
	}
	for _, request := range frame.Requests {
		claim := request.GetClaim()
		part := string(request.ProtoReflect().GetUnknown()) + string(claim.ProtoReflect().GetUnknown())
		r.sent[part] = request
		if request.WriteNumber != 0 {
			part += fmt.Sprint("=", request.WriteNumber)
		}
		if claim.GetResent() {
			part += ",resent"
		}
		if claim.GetToken() != 0 {
			part += fmt.Sprint(",token=", claim.Token)
		}
		if claim.GetDenied() {
			part += ",denied"
		}
		if claim.GetIntent() == sessionpb.Claim_INTENT_RELEASE {
			part += ",release"
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, " ")
}

func (r *tracer) outcome(name string) string {
	call := r.calls[name]
	switch claim := r.claims[name]; {
	case claim != nil && claim.notice == nil, call != nil && !async.IsDone(call.Done):
		return "pending"
	case claim != nil && claim.notice.Error.GetKind() == pb.ErrorKind_ERROR_KIND_SESSION_EXPIRED:
		return "lost"
	case claim != nil:
		return strings.ToLower(strings.TrimPrefix(claim.notice.State.String(), "STATE_"))
	default:
		return map[error]string{nil: "done", failure.ErrOutcomeUnknown: "unknown"}[call.Err]
	}
}

// play runs each trace that matches pattern, with a new function for its steps.
func play(t *testing.T, pattern string, start func() func(words []string) string) {
	files, _ := filepath.Glob("../../../traces/" + pattern)
	if len(files) == 0 {
		t.Fatal("there are no traces")
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		run := start()
		for index, line := range strings.Split(string(text), "\n") {
			if line == "" || line[0] == '#' {
				continue
			}
			step, want, _ := strings.Cut(line, " -> ")
			if got := run(strings.Fields(step)); got != want {
				t.Fatalf("%s:%d: %s: got %q", file, index+1, line, got)
			}
		}
	}
}

func TestMachineFollowsTheSharedTraces(t *testing.T) {
	play(t, "*.txt", func() func([]string) string {
		r := &tracer{
			machine: NewMachine(), now: time.UnixMilli(0),
			calls: map[string]*Call{}, claims: map[string]*claimEntry{}, sent: map[string]*sessionpb.Request{},
		}
		return r.step
	})
}

type failoverTracer struct {
	*failover
	now time.Time
}

func (r *failoverTracer) step(words []string) string {
	number := func(index int) int {
		value, _ := strconv.Atoi(words[index])
		return value
	}
	describe := func(at time.Time, exists bool) string {
		if !exists {
			return "never"
		}
		return fmt.Sprint(at.UnixMilli())
	}
	switch words[0] {
	case "members":
		words = append(words, "10000")
		r.failover = newFailover(number(1), func(limit time.Duration) time.Duration { return limit })
		r.setTTL(time.Duration(number(2))*time.Millisecond, 2*time.Second)
	case "at":
		r.now = time.UnixMilli(int64(number(1)))
	case "sent":
		r.onSent(r.now)
	case "acknowledged":
		r.onAcknowledged(r.now)
	case "opening":
		r.onOpening()
	case "progress":
		r.onProgress(r.now)
	case "ended":
		r.onEnded(r.now, false)
	case "probe":
		if member, mayWait, isDue := r.takeProbe(r.now); isDue {
			return fmt.Sprint(member) + map[bool]string{true: ",wait"}[mayWait]
		}
		return "none"
	case "succeeded":
		return map[bool]string{true: "move", false: "stay"}[r.onProbeSucceeded(number(1), r.now)]
	case "failed", "rejected":
		r.onProbeFailed(number(1), r.now, words[0] == "rejected")
	case "probe-at":
		return describe(r.probeAt())
	case "unresponsive-at":
		return describe(r.unresponsiveAt())
	default:
		return "an unknown step"
	}
	return ""
}

func TestFailoverFollowsTheSharedTraces(t *testing.T) {
	play(t, "failover/*.txt", func() func([]string) string { return (&failoverTracer{now: time.UnixMilli(0)}).step })
}
