package routing

import (
	"iter"
	"slices"
	"strings"
)

// chunkTargetsMax is the length beyond which a chunk is split.
const chunkTargetsMax = 64

// targetList has targets sorted by id. It is cut into chunks, so that a new version copies only the chunks that change,
// and shares the others with the old one.
type targetList struct {
	// No chunk is empty.
	chunks []*chunk
	// generation identifies the chunks that this list has created, and may therefore change in place.
	generation uint64
}

type chunk struct {
	targets    []*Target
	generation uint64
}

// fork returns a copy that can be changed. The original must not be changed afterwards.
func (l *targetList) fork() targetList { return targetList{slices.Clone(l.chunks), l.generation + 1} }

// get returns the target with an id, or nil.
func (l *targetList) get(id string) *Target {
	if number, index, isKnown := l.find(id); isKnown {
		return l.chunks[number].targets[index]
	}
	return nil
}

func (l *targetList) count() (count int) {
	for _, c := range l.chunks {
		count += len(c.targets)
	}
	return count
}

func (l *targetList) all() iter.Seq[*Target] {
	return func(yield func(*Target) bool) {
		for _, c := range l.chunks {
			for _, target := range c.targets {
				if !yield(target) {
					return
				}
			}
		}
	}
}

func (l *targetList) put(target *Target) {
	if len(l.chunks) == 0 {
		l.chunks = []*chunk{{[]*Target{target}, l.generation}}
		return
	}
	number, index, isKnown := l.find(target.Id)
	c := l.own(number)
	if isKnown {
		c.targets[index] = target
		return
	}
	c.targets = slices.Insert(c.targets, index, target)
	if len(c.targets) > chunkTargetsMax {
		half := len(c.targets) / 2
		first := &chunk{slices.Clone(c.targets[:half]), l.generation}
		c.targets = slices.Delete(c.targets, 0, half)
		l.chunks = slices.Insert(l.chunks, number, first)
	}
}

func (l *targetList) remove(id string) {
	number, index, isKnown := l.find(id)
	if !isKnown {
		return
	}
	c := l.own(number)
	c.targets = slices.Delete(c.targets, index, index+1)
	if len(c.targets) == 0 {
		l.chunks = slices.Delete(l.chunks, number, number+1)
	}
}

// find returns the chunk and the index at which an id is, or would be inserted.
func (l *targetList) find(id string) (number, index int, isKnown bool) {
	if len(l.chunks) == 0 {
		return 0, 0, false
	}
	// The last chunk also takes the ids beyond its end.
	number, _ = slices.BinarySearchFunc(l.chunks[:len(l.chunks)-1], id, func(c *chunk, id string) int {
		return strings.Compare(c.targets[len(c.targets)-1].Id, id)
	})
	index, isKnown = search(l.chunks[number].targets, id)
	return number, index, isKnown
}

// search finds an id among targets that are sorted by theirs.
func search(targets []*Target, id string) (index int, isKnown bool) {
	return slices.BinarySearchFunc(targets, id, func(target *Target, id string) int {
		return strings.Compare(target.Id, id)
	})
}

// own returns a chunk that no other list shares.
func (l *targetList) own(number int) *chunk {
	if shared := l.chunks[number]; shared.generation != l.generation {
		l.chunks[number] = &chunk{slices.Clone(shared.targets), l.generation}
	}
	return l.chunks[number]
}
