package routing

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// The README of client/balancing describes the steps.
func TestSharedScripts(t *testing.T) {
	paths, _ := filepath.Glob("../../../balancing/*.txt")
	equal(t, len(paths) > 0, true)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		equal(t, err, nil)
		t.Run(filepath.Base(path), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { playScript(t, string(text)) })
		})
	}
}

func playScript(t *testing.T, text string) {
	setup, steps, _ := strings.Cut(strings.TrimSpace(text), "\nopen\n")
	p := &player{benchOf(t, setup), map[string]*Call{}, map[string]*Attempt{}}
	for line := range strings.SplitSeq(steps, "\n") {
		if !strings.HasPrefix(line, "#") {
			t.Log(line)
			step, expected, _ := strings.Cut(line, " -> ")
			p.play(strings.Fields(step), expected)
		}
	}
}

func benchOf(t *testing.T, setup string) *bench {
	var policy, tiers string
	var targets []string
	for line := range strings.Lines(setup) {
		switch words := strings.Fields(line); words[0] {
		case "balancing":
			policy += " balancing: BALANCING_" + strings.ToUpper(strings.ReplaceAll(words[1], "-", "_"))
		case "breaker":
			policy += fmt.Sprintf(" circuit_breaker {requests: %s pending: %s}", words[1], words[2])
		case "instance":
			target := fmt.Sprintf("release: %q group: %d", words[2], 1+number(t, words[3]))
			if len(words) > 4 {
				target += " load: " + words[4]
			}
			targets = append(targets, target)
		case "tier":
			tiers += fmt.Sprint(" tiers {groups: ", 1+number(t, words[1]))
			for _, pool := range words[2:] {
				if release, weight, isSplit := strings.Cut(pool, "="); isSplit {
					tiers += fmt.Sprintf(" pools {release: %q weight: %s}", release, weight)
				} else {
					tiers += " pools {weight: 1}"
				}
			}
			tiers += "}"
		default:
			// A caller sees the split only in the tiers.
			equal(t, words[0], "split")
		}
	}
	return newBench(t, "policy {"+policy+"} rules {"+tiers+"}", targets...)
}

func number(t testing.TB, word string) int {
	value, err := strconv.Atoi(word)
	equal(t, err, nil)
	return value
}

type player struct {
	*bench
	calls   map[string]*Call
	running map[string]*Attempt
}

var outcomes = map[string]Outcome{"ok": Success, "failed": Failure, "none": Inconclusive}

func (p *player) play(words []string, expected string) {
	switch words[0] {
	case "wait":
		time.Sleep(time.Duration(number(p, words[1])) * time.Millisecond)
	case "refuse":
		p.backend(words[1]).ConnectFailed(io.EOF)
	case "accept":
		p.backend(words[1]).Connected()
	case "calls":
		for range number(p, words[2]) {
			p.startAt(words[1]).Finish(outcomes[words[3]])
		}
	case "begin":
		p.running[words[1]] = new(p.startAt(words[2]))
	case "respond":
		p.running[words[1]].Responded(Success)
	case "end":
		p.running[words[1]].Finish(outcomes[words[2]])
	case "pick":
		equal(p, p.pick(words[1]), expected)
	case "cancel":
		p.calls[words[1]].StopWaiting()
	case "attempts":
		for range 50 {
			equal(p, p.attempts(number(p, words[1])), expected)
		}
	case "shares":
		var percentages []float64
		for word := range strings.FieldsSeq(expected) {
			percentages = append(percentages, float64(number(p, word)))
		}
		p.hasShares(plain, percentages...)
	default:
		p.Fatal("unknown step")
	}
}

func (p *player) pick(name string) string {
	if p.calls[name] == nil {
		p.calls[name] = plain()
	}
	attempt, err := p.Pick(p.calls[name])
	if err == ErrWait {
		return "waits"
	}
	equal(p, err, nil)
	p.running[name] = &attempt
	return attempt.Backend.ID
}

func (p *player) attempts(count int) string {
	call := plain()
	var ids []string
	for range count {
		attempt := p.start(call)
		attempt.Finish(Failure)
		ids = append(ids, attempt.Backend.ID)
		// This keeps the instance from being ejected.
		p.startAt(attempt.Backend.ID).Finish(Success)
	}
	slices.Sort(ids)
	return strings.Join(ids, " ")
}

// The other libraries have no step for a timeout.
func TestTimeoutsMoveNoCallToAReleaseWithTheWeightZero(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		setup := "instance a v1 0\ninstance b v2 0\ntier 0 v1=100\ntier 0 all"
		p := &player{benchOf(t, setup), map[string]*Call{}, map[string]*Attempt{}}
		for first := p.backend("a"); p.backend("a") == first; {
			attempt := p.startAt("a")
			time.Sleep(countedTimeoutMin)
			attempt.Finish(Timeout)
		}
		equal(t, p.pick("next"), "waits")
	})
}
