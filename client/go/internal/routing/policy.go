package routing

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "quorate.invalid/quorate/quoratepb"
)

// These are the defaults that registry.proto specifies.
var (
	defaultRetries = &pb.RetryBudget{Permille: 200, PerSecondMin: 10, AttemptsMax: 3}
	defaultOutlier = &pb.OutlierEjection{Failures: 5, EjectionMs: 10_000, EjectedPermilleMax: 500, SlowStartMs: 10_000}
)

// Timeout returns how long a call may wait for its response, or 0 for no limit.
func (t *Table) Timeout() time.Duration { return millis(t.Plan.GetPolicy().GetTimeoutMs()) }

// UnknownSettings names the parts of a plan that come from a later release.
func UnknownSettings(plan *pb.RoutingPlan) []string {
	var unknown []string
	// Range fails only if the function does.
	_ = protorange.Range(plan.ProtoReflect(), func(visited protopath.Values) error {
		last := visited.Index(-1)
		if last.Step.Kind() == protopath.UnknownAccessStep {
			parent := visited.Index(-2).Value.Message().Descriptor()
			unknown = append(unknown, fmt.Sprint("a field of ", parent.Name()))
		}
		number, isEnum := last.Value.Interface().(protoreflect.EnumNumber)
		field := last.Step.FieldDescriptor()
		if isEnum && field != nil && field.Enum().Values().ByNumber(number) == nil {
			unknown = append(unknown, fmt.Sprint(field.Name(), " ", number))
		}
		return nil
	})
	return unknown
}

func (t *Table) retries() *pb.RetryBudget {
	return cmp.Or(t.Plan.GetPolicy().GetRetryBudget(), defaultRetries)
}

func (t *Table) outlier() *pb.OutlierEjection {
	return cmp.Or(t.Plan.GetPolicy().GetOutlier(), defaultOutlier)
}

// inFlightMax returns the circuit breaker's limit for one instance.
func (t *Table) inFlightMax() int64 {
	if breaker := t.Plan.GetPolicy().GetCircuitBreaker(); breaker != nil {
		return int64(breaker.Requests)
	}
	return math.MaxInt64
}

func (t *Table) balancesByKey() bool {
	balancing := t.Plan.GetPolicy().GetBalancing()
	return balancing == pb.Balancing_BALANCING_RING_HASH || balancing == pb.Balancing_BALANCING_MAGLEV
}

func millis(count uint32) time.Duration { return time.Duration(count) * time.Millisecond }
