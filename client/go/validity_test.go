package quorate

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

func TestEveryQuestionNoticesALapseBeforeTheTimer(t *testing.T) {
	for name, isLost := range map[string]func(*handle) bool{
		"Valid": func(h *handle) bool { return !h.Valid() },
		"Err":   func(h *handle) bool { return h.Context().Err() != nil },
		"Done":  func(h *handle) bool { return isDone(h.Context().Done()) },
		"Cause": func(h *handle) bool { return context.Cause(h.Context()) == ErrLost },
	} {
		synctest.Test(t, func(t *testing.T) {
			period := newValidity(t.Context(), time.Now().Add(time.Second))
			period.timer.Stop()
			h := &handle{held: period.newHeldContext()}
			wasLost := isLost(h)
			time.Sleep(time.Second)
			if wasLost || !isLost(h) {
				t.Errorf("%s does not follow the clock", name)
			}
		})
	}
}

func TestLocksWaitForOneTTLAfterARestore(t *testing.T) {
	for graceMs, want := range map[uint32]time.Duration{30_000: 10 * time.Second, 23_000: 3 * time.Second, 0: 0} {
		if got := restoreDelay(&pb.GetFeaturesResponse{RestoreGraceMs: graceMs}, 10*time.Second); max(got, 0) != want {
			t.Errorf("with %d ms of grace, got %v", graceMs, got)
		}
	}
}

func TestSessionThatIsAboutToEndGrantsNothing(t *testing.T) {
	period := newValidity(t.Context(), time.Now().Add(time.Hour))
	keeper := &sessionKeeper{term: &term{period: period, isCondemned: true}}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, _, err := keeper.awaitValid(ctx); err == nil {
		t.Fatal("the session counts as valid")
	}
}
