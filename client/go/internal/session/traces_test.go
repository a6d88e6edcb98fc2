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
	foundAt time.Time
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
		r.foundAt = r.now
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
	case "seek-at":
		return fmt.Sprint(m.heartbeats.seekAt(r.foundAt).UnixMilli())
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

func TestMachineFollowsTheSharedTraces(t *testing.T) {
	files, _ := filepath.Glob("../../../traces/*.txt")
	if len(files) == 0 {
		t.Fatal("there are no traces")
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		r := &tracer{
			machine: NewMachine(), now: time.UnixMilli(0),
			calls: map[string]*Call{}, claims: map[string]*claimEntry{}, sent: map[string]*sessionpb.Request{},
		}
		for index, line := range strings.Split(string(text), "\n") {
			if line == "" || line[0] == '#' {
				continue
			}
			step, want, _ := strings.Cut(line, " -> ")
			if got := r.step(strings.Fields(step)); got != want {
				t.Fatalf("%s:%d: %s: got %q", file, index+1, line, got)
			}
		}
	}
}
