package main

import (
	"testing"
)

func TestOnlyALargerResponseExcusesAHigherCost(t *testing.T) {
	baseline := cost{Microseconds: 100, Bytes: 100}
	for aged, passes := range map[cost]bool{
		{Microseconds: 190, Bytes: 100}:     true,
		{Microseconds: 210, Bytes: 100}:     false,
		{Microseconds: 210, Bytes: 120}:     false,
		{Microseconds: 1000, Bytes: 1000}:   true,
		{Microseconds: 10_000, Bytes: 1000}: false,
	} {
		if c := newComparison("get", baseline, aged, growthLimit); c.passes() != passes {
			t.Errorf("%+v: got %v", aged, c)
		}
	}
}
