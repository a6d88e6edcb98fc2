package session

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
)

func TestEveryQuestionNoticesALapseBeforeTheTimer(t *testing.T) {
	for name, isLost := range map[string]func(*HeldContext) bool{
		"Valid": func(h *HeldContext) bool { return h.Remaining() == 0 },
		"Err":   func(h *HeldContext) bool { return h.Err() != nil },
		"Done":  func(h *HeldContext) bool { return async.IsDone(h.Done()) },
		"Cause": func(h *HeldContext) bool { return context.Cause(h) == failure.ErrLost },
	} {
		synctest.Test(t, func(t *testing.T) {
			period := NewValidity(t.Context(), time.Now().Add(time.Second))
			period.timer.Stop()
			h := period.NewHeldContext()
			wasLost := isLost(h)
			time.Sleep(time.Second)
			if wasLost || !isLost(h) {
				t.Errorf("%s does not follow the clock", name)
			}
		})
	}
}

func TestLateResponseRevivesNoValidity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		period := NewValidity(t.Context(), time.Now().Add(time.Second))
		period.timer.Stop() // as after a pause, when the timer has not run yet
		time.Sleep(time.Second)
		if period.extend(time.Now().Add(time.Hour)) || period.ctx.Err() == nil {
			t.Fatal("the period continues after its deadline")
		}
	})
}
