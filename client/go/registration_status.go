package quorate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

// Health is the health of an instance.
type Health = pb.Health

// The values of [Health]. Callers avoid a critical instance.
const (
	Passing  = pb.Health_HEALTH_PASSING
	Warning  = pb.Health_HEALTH_WARNING
	Critical = pb.Health_HEALTH_CRITICAL
)

// reportsInFlightMax limits an instance's concurrent reports. Further ones wait.
const reportsInFlightMax = 256

var errRegisteringAgain = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the instance is not registered at the moment")

// ReportHealth sets the instance's health, with a reason for people. The cluster publishes at most one change a second.
// It rejects the report if it runs a health check for the instance.
func (r *Registration) ReportHealth(ctx context.Context, health Health, reason string) error {
	return r.report(ctx, &pb.InstanceReport{Health: &health, Reason: reason})
}

// ReportLoad sets the instance's load, in thousandths of its capacity. The cluster publishes it within five seconds.
func (r *Registration) ReportLoad(ctx context.Context, thousandths int) error {
	if thousandths < 0 || thousandths > math.MaxInt32 {
		return failure.BadArguments("the load is %d, but must be from 0 to %d", thousandths, math.MaxInt32)
	}
	return r.report(ctx, &pb.InstanceReport{Load: proto.Uint32(uint32(thousandths))})
}

// Drain tells callers to send no new work, and waits until the instance has released all its shards. The instance stays
// registered, so finish the requests in flight, and then call Close. Drain returns nil if the registration has ended.
func (r *Registration) Drain(ctx context.Context) error {
	err := r.whileRegistered(ctx, func(ctx context.Context) error {
		_, err := pb.NewRegistryClient(r.client.conn).SetMode(ctx, &pb.SetModeRequest{
			Namespace: r.name.namespace, Service: r.name.service, InstanceId: r.instance.Id,
			Mode: pb.Mode_MODE_DRAINING,
		})
		return err
	})
	if err != nil && r.task.ctx.Err() == nil {
		return err
	}
	claim := r.claim.Load()
	hasSeenDrain := false
	for r.shards.count > 0 {
		state := claim.State()
		// A notice from before the drain could still be followed by a grant. A later one lacks the drain if an operator
		// has replaced it with maintenance.
		if state.Notice.Adjustments != nil && state.Notice.Adjustments.DrainWindowMs != nil {
			hasSeenDrain = true
		}
		if state.IsOver() || hasSeenDrain && len(state.Notice.Shards) == 0 {
			break
		}
		select {
		case <-state.Changed:
		case <-r.task.done:
			return nil
		case <-ctx.Done():
			err := fmt.Errorf("%w while the instance has %d shards", context.Cause(ctx), len(state.Notice.Shards))
			return failure.After(err, r.client.State().Err)
		}
	}
	return nil
}

func (r *Registration) report(ctx context.Context, report *pb.InstanceReport) error {
	select {
	case r.reporting <- struct{}{}:
		defer func() { <-r.reporting }()
		return r.sendReport(ctx, report, nil)
	case <-ctx.Done():
		return r.client.interruption(ctx, nil)
	}
}

// pendingReport is a health or a load that a member has accepted, but may not have written.
type pendingReport struct {
	report *pb.InstanceReport
	ticket *pb.ReportTicket
}

// confirmReports waits for one pending report after another, and repeats those that their member has not confirmed.
func (r *Registration) confirmReports() {
	for {
		r.mu.Lock()
		if r.isConfirming = len(r.pending) > 0; !r.isConfirming {
			r.mu.Unlock()
			return
		}
		oldest := r.pending[0]
		r.mu.Unlock()

		if !r.confirm(oldest.ticket) {
			r.repeat(oldest)
		}
		r.mu.Lock()
		r.pending = slices.DeleteFunc(r.pending, func(other *pendingReport) bool { return other == oldest })
		r.mu.Unlock()
	}
}

func (r *Registration) confirm(ticket *pb.ReportTicket) (isConfirmed bool) {
	request := &pb.ConfirmReportRequest{
		Namespace: r.name.namespace, Service: r.name.service, InstanceId: r.instance.Id, Ticket: ticket,
	}
	// After an error, repeating the report shows whether anything is wrong.
	_ = r.whileRegistered(r.task.ctx, func(ctx context.Context) error {
		response, err := pb.NewRegistryClient(r.client.conn).ConfirmReport(ctx, request)
		isConfirmed = response.GetConfirmed()
		return err
	})
	return isConfirmed
}

// repeat sends a report again after those in flight, unless one of them has replaced it.
func (r *Registration) repeat(lost *pendingReport) {
	for range reportsInFlightMax {
		r.reporting <- struct{}{}
		defer func() { <-r.reporting }()
	}
	r.mu.Lock()
	isLatest := slices.Contains(r.pending, lost)
	r.mu.Unlock()
	if !isLatest {
		return
	}
	if err := r.sendReport(r.task.ctx, lost.report, lost.ticket); err != nil && r.task.ctx.Err() == nil {
		r.client.faults.Report("cannot repeat the report of "+r.instance.Id, err)
	}
}

func (r *Registration) sendReport(ctx context.Context, report *pb.InstanceReport, repeats *pb.ReportTicket) error {
	report.InstanceId = r.instance.Id
	request := &pb.ReportRequest{
		Namespace: r.name.namespace, Service: r.name.service, Reports: []*pb.InstanceReport{report}, Repeats: repeats,
	}
	var response *pb.ReportResponse
	err := r.whileRegistered(ctx, func(ctx context.Context) (err error) {
		response, err = pb.NewRegistryClient(r.client.conn).Report(ctx, request)
		if response.GetUnknown() > 0 {
			return ErrNoNode
		}
		return err
	})
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	isHealth := report.Health != nil
	if isHealth {
		r.reported.Reason = ""
	}
	proto.Merge(r.reported, report)
	r.pending = slices.DeleteFunc(r.pending, func(old *pendingReport) bool { return (old.report.Health != nil) == isHealth })
	if response.Ticket != nil {
		r.pending = append(r.pending, &pendingReport{report, response.Ticket})
		// A client that is closing has nothing to confirm.
		r.isConfirming = r.isConfirming || r.client.spawn(r.confirmReports) == nil
	}
	return nil
}

// reportedInstance returns the instance with its latest health and load.
func (r *Registration) reportedInstance() *Instance {
	r.mu.Lock()
	defer r.mu.Unlock()
	instance := proto.CloneOf(r.instance)
	if r.reported.Health != nil {
		instance.Health = r.reported.GetHealth()
		instance.Reason = r.reported.Reason
	}
	if r.reported.Load != nil {
		instance.Load = proto.Uint32(r.reported.GetLoad())
	}
	return instance
}

// whileRegistered retries a call that names the instance by its id, until the registration ends.
func (r *Registration) whileRegistered(ctx context.Context, send func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(r.task.ctx, func() { cancel(context.Cause(r.task.ctx)) })
	defer stop()
	if r.task.ctx.Err() != nil {
		return context.Cause(r.task.ctx)
	}
	_, err := retry(ctx, r.client, failure.Requesting, func(ctx context.Context) (none struct{}, err error) {
		// The id may belong to a newer process by now.
		if !r.Valid() {
			return none, errRegisteringAgain
		}
		if err = send(ctx); err != nil && errors.Is(failure.From(err), ErrNoNode) {
			return none, errRegisteringAgain
		}
		return none, err
	})
	return err
}
