package main

import (
	"os/exec"
	"strings"
	"testing"
	"testing/fstest"
)

// fixtureCandidate is the suite candidate with two other checks, which run $A and $B. Like most real checks, the second
// is borrowed. Each check that starts adds its name to .git/ran.
const fixtureCandidate = `. .ci/suites/fixture.sh
. .ci/suites/candidate.sh
step_names=()
first() { printf a >>.git/ran; eval "${A:-}"; }
define a '' first
export CHECK='printf b >>.git/ran; eval "${B:-}"'
borrow fixture check
`

const commitAll = "git add . && git -c user.name=a -c user.email=a@example.com commit -qm b --allow-empty"

func newCandidateFixture(t *testing.T) string {
	return newFixture(t, fstest.MapFS{
		".gitignore":                    {Data: []byte("/.ci/\n/.cache/\n")},
		".ci/suites/fixture.sh":         {Data: []byte(fixtureSuite)},
		".ci/suites/trial.sh":           {Data: []byte(fixtureCandidate)},
		"testdata/released/last-commit": {Data: []byte("HEAD\n")},
	})
}

// wantCandidate runs the fixture's suite, and expects these checks to start. The output is compared without padding and
// with N for each duration.
func wantCandidate(t *testing.T, dir, command string, status int, ran, text string) {
	t.Helper()

	const normalize = `tr -s ' ' | sed -E 's/(passed|failed|not run) \| [0-9]+/\1 | N/'`
	script := "set -o pipefail; unset BASE CLUSTERPARTS_SCALE ROUNDS CASES STEPS; : >.git/ran; " +
		"CLUSTERPARTS_SEED=7 " + command + " 2>&1 | " + normalize
	wantExit(t, dir, script, status, text)
	wantExit(t, dir, `echo "ran: $(<.git/ran)."`, 0, "ran: "+ran+".")
}

func TestCandidateResumesOnItsCommit(t *testing.T) {
	const run = ".ci/nightly trial"
	dir := newCandidateFixture(t)

	wantCandidate(t, dir, "A='false; true' B='not_run why' "+run, 1, "ab",
		"| a | failed | N | 7 |\n| fixture-check | not run | N | |\n\n0 of 2 checks have passed")
	wantCandidate(t, dir, "B='not_run why' "+run, notRunStatus, "ab", "1 of 2 checks have passed")
	wantCandidate(t, dir, "B=false "+run, 1, "b", "| fixture-check | failed | N | 7 |")
	wantCandidate(t, dir, run, 0, "b", "| a | passed | N | 7 |\n| fixture-check | passed | N | 7 |\n\n2 of 2 checks")
	wantCandidate(t, dir, run, 0, "", "2 of 2 checks have passed")
	const record = `c=$(git rev-parse HEAD); record=.cache/candidate/$c-$(go env GOVERSION).tsv; `
	wantExit(t, dir, record+`grep -cP "^$c\ta\tpassed\t\d+\t7$" "$record"`, 0, "1\n")

	wantExit(t, dir, commitAll, 0, "")
	wantCandidate(t, dir, run+" a", 0, "a", "| a | passed | N | |\n| fixture-check | to do | | |\n\n1 of 2 checks")
	wantCandidate(t, dir, run, 0, "b", "2 of 2 checks have passed")
}

func TestCandidateVouchesOnlyForWholeChecksOfACommit(t *testing.T) {
	const run = ".ci/nightly trial"
	dir := newCandidateFixture(t)

	wantCandidate(t, dir, "STEPS=1 "+run, 2, "", "unset STEPS")

	wantCandidate(t, dir, "A='touch new' "+run, 1, "a", "| a | to do |")
	wantCandidate(t, dir, run, 2, "", "the working tree has changes")
	wantExit(t, dir, "rm new && echo >>m.go", 0, "")
	wantCandidate(t, dir, run, 2, "", "the working tree has changes")
	wantExit(t, dir, "git checkout m.go", 0, "")

	wantCandidate(t, dir, "A='"+commitAll+"' "+run, 1, "a", "has changed during a")
	wantCandidate(t, dir, run, 0, "ab", "2 of 2 checks have passed")
}

func TestCandidateBorrowsChecksThatExist(t *testing.T) {
	list, err := exec.CommandContext(t.Context(), "../nightly", "-list", "candidate").Output()
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(list)) {
		if words := strings.Fields(line); words[1] == ".ci/nightly" {
			wantExit(t, "..", "echo; ./nightly -list "+words[2], 0, "\n"+words[3]+" ")
		}
	}
}

func TestCandidateDrawsSeedsForWhatHasChanged(t *testing.T) {
	const tests = `package p; import ("os"; "testing")
var scale struct{ Seeds string }
func draw() string { return scale.Seeds + os.Getenv("CLUSTERPARTS_SEED") }
func TestSeeded(t *testing.T) { if draw() == "200007" { t.Error("a bad seed") } }
func TestUnseeded(t *testing.T) { t.Fail() }`

	dir := newFixture(t, fstest.MapFS{
		".gitignore":            {Data: []byte("/.ci/\n")},
		".ci/suites/fixture.sh": {Data: []byte(fixtureSuite + "in_workspace() { cat; }\n")},
		"p/p_test.go":           {Data: []byte(tests)},
	})
	wantExit(t, ".", "go build -o '"+dir+"/.git/gate' .", 0, "")

	const run = " .ci/nightly fixture check"
	wantExit(t, dir, "CHECK='fresh_seeds HEAD 0'"+run, notRunStatus, "no test that takes seeds is affected")
	wantExit(t, dir, "echo >>p/p_test.go", 0, "")

	// Only the third round has the bad seed.
	wantExit(t, dir, "CLUSTERPARTS_SEED=7 CHECK='fresh_seeds HEAD 0'"+run, 0, "passed in")
	wantExit(t, dir, "CLUSTERPARTS_SEED=7 CHECK='fresh_seeds HEAD 3600'"+run, 1, "a bad seed")
}

func TestCandidateBlocksOnCounts(t *testing.T) {
	for _, c := range []struct {
		before, now string
		status      int
		text        string
	}{
		{"syncs 100", "syncs 104.9", 0, "104.9"},
		{"syncs 100", "syncs 50", 0, "50"},
		{"syncs 100", "syncs 105.1", 1, "TOO HIGH"},
		{"syncs 100", "syncs 0.00", 1, "NOT MEASURED"},
		{"syncs 100", "", 1, "NOT MEASURED"},
		{"", "", 1, "nothing was counted"},
	} {
		script := ". .ci/lib.sh; . .ci/suites/release.sh; dir='" + t.TempDir() + "'; " +
			"printf '" + c.before + "' >$dir/before; printf '" + c.now + "' >$dir/now; " +
			"compare_counts $dir/before $dir/now"
		wantExit(t, "../..", script, c.status, c.text)
	}
}
