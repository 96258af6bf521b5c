package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestCheckRan(t *testing.T) {
	const console = "booting\r\n--- PASS: TestFiles (0.1s)\r\n--- SKIP: TestQuota (0.0s)\r\n" +
		"--- PASS: TestUser (1.0s)\r\n    --- PASS: TestUser/ranges (1.0s)\r\n    --- SKIP: TestUser/one (0.0s)\r\n" +
		"--- PASS: TestNFS (0.0s)\r\n    --- PASS: TestNFS/v4 (0.0s)\r\n        --- SKIP: TestNFS/v4/crun (0.0s)\r\n"

	file := filepath.Join(t.TempDir(), "console")
	if err := os.WriteFile(file, []byte(console), 0o644); err != nil {
		t.Fatal(err)
	}

	for pattern, want := range map[string]error{
		"":                       nil,
		"^Test(Files|User)$":     nil,
		"^TestUser$/ranges|File": nil,
		"Files|Gone":             errNoTest,
		"^Test(User|File(s|d))":  errNoTest,
		"Files/gone":             errNoTest,
		"ranges":                 errNoTest,
		"Quota|Gone":             errNoTest,
		"Files|Quota":            errSkipped,
		"Quota/xfs":              errSkipped,
		"User/one":               errSkipped,
		"NFS":                    errSkipped,
	} {
		if err := checkRan(file, []string{pattern}); !errors.Is(err, want) {
			t.Errorf("-run %q: got %v, want %v", pattern, err, want)
		}
	}
}
