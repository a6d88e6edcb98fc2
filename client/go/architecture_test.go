package quorate_test

import (
	"go/build"
	"os"
	"slices"
	"strings"
	"testing"
)

func TestInternalPackagesDependInOneDirection(t *testing.T) {
	allowed := map[string][]string{
		"transport": {"async", "failure"},
		"session":   {"async", "failure", "transport"},
	}
	for _, entry := range must(os.ReadDir("internal")) {
		for _, imported := range must(build.ImportDir("internal/"+entry.Name(), 0)).Imports {
			name, isInternal := strings.CutPrefix(imported, "quorate.invalid/quorate/internal/")
			if isInternal && !slices.Contains(allowed[entry.Name()], name) {
				t.Errorf("%s imports %s", entry.Name(), name)
			}
		}
	}
}
