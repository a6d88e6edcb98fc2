package quorate

import (
	"context"
	"strings"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// The interval grows with the budget, so that all clients of a team together make few checks.
	budgetIntervalMin        = 2 * time.Second
	budgetIntervalPerSession = 50 * time.Millisecond
	budgetIntervalMax        = 5 * time.Minute
)

// followBudget notices when the team runs short of sessions. A session without handles only adds speed, and must not
// keep another process from getting a lock or a registration.
func (s *sessionKeeper) followBudget(ctx context.Context) {
	for delay := budgetIntervalMin / 2; sleep(ctx, delay); {
		delay = budgetIntervalMin
		s.mu.Lock()
		isRelevant := s.term != nil && s.pins == 0 || s.isScarce
		s.mu.Unlock()
		if !isRelevant {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, stallTimeout)
		response, err := pb.NewClusterClient(s.client.conn).ListQuotas(limited, &pb.ListQuotasRequest{})
		cancel()
		if err != nil && !isFinal(fromStatus(err), requesting) {
			continue
		}
		budget := sessionBudget(response.GetQuotas(), s.client.config.Namespace)
		s.applyBudget(budget)
		// Only a client without a team is denied, and each denial is audited.
		if err != nil {
			return
		}
		delay = budgetIntervalMax
		if budget != nil && budget.GetMost() < uint64(budgetIntervalMax/budgetIntervalPerSession) {
			delay = budgetIntervalMin + time.Duration(budget.GetMost())*budgetIntervalPerSession
		}
	}
}

func (s *sessionKeeper) applyBudget(budget *pb.QuotaUse) {
	hasBecomeScarce := false
	s.update(func() {
		// The gap between the two thresholds keeps clients from opening and closing sessions in turns.
		switch used, limit := float64(budget.GetUsed()), float64(budget.GetMost()); {
		case budget == nil, used+1 <= limit/2:
			s.isScarce = false
		case used > limit*3/4:
			hasBecomeScarce = !s.isScarce
			s.isScarce = true
		}
	})
	if hasBecomeScarce {
		s.client.faults.report("calls are slower, because the team has few sessions left", budget)
	}
}

// sessionBudget returns the limit on the sessions of the client's team, or nil.
func sessionBudget(quotas []*pb.QuotaUse, namespace string) *pb.QuotaUse {
	teams := map[string]*pb.QuotaUse{}
	for _, quota := range quotas {
		if team, ok := strings.CutPrefix(quota.Path, "team:"); ok && quota.Kind == "sessions" {
			teams[team] = quota
		}
	}
	for team, budget := range teams {
		// A client sees only its own team, unless it has the role reader.
		if budget.Most != nil && (len(teams) == 1 || team == namespace) {
			return budget
		}
	}
	return nil
}

// yield frees the session's place in the budget for a lease of this client, unless the session has handles.
func (s *sessionKeeper) yield() {
	s.update(func() { s.yieldedUntil = time.Now().Add(sessionPause) })
}

// dropIfUnused ends the session that New has opened. A program that only registers never needs it.
func (s *sessionKeeper) dropIfUnused() {
	s.update(func() {
		if !s.isUsed {
			s.idleUntil = time.Time{}
		}
	})
}
