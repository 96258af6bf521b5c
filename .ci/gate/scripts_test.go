package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
)

const fixtureTests = `package m; import ("os"; "testing"; "time")
func TestPasses(t *testing.T) {}
func TestSkips(t *testing.T) { t.Skip("no quotas") }
func TestFails(t *testing.T) { t.Fail() }
func TestLacks(t *testing.T) { t.Fatal("this machine lacks nft, and CLUSTERPARTS_STRICT allows no skip") }
func TestParent(t *testing.T) { t.Run("a", TestLacks) }
func TestState(t *testing.T) {
	switch state {
	case "wrong": t.Fail()
	case "crash": go panic("crash"); time.Sleep(time.Hour)
	case "kill": p, _ := os.FindProcess(os.Getpid()); p.Kill(); time.Sleep(time.Hour)
	case "hang": go panic("test timed out after 10m0s"); time.Sleep(time.Hour) // as package testing does
	}
}`

// fixtureSuite has one check, which runs $CHECK. It installs nothing, and has fakes for what would use the network.
const fixtureSuite = `for name in fuzz release soak; do . .ci/suites/$name.sh; done
install_tools() { :; }
govulncheck() { return $STATUS; }
prepare() {
	scratch=$(mktemp -d -p "$PWD/.git")
	mkdir "$scratch"/{results,patterns,reasons}
	ln -s "$PWD/.git/gate" "$scratch"
}
check() { eval "$CHECK"; }
define check '' check
`

// newFixture returns a repository with the scripts, and with one small package.
func newFixture(t *testing.T, files fstest.MapFS) string {
	files["go.mod"] = &fstest.MapFile{Data: []byte("module m\ngo 1.26\n")}
	files["m.go"] = &fstest.MapFile{Data: []byte("package m\nvar state = \"right\"\n")}
	files["m_test.go"] = &fstest.MapFile{Data: []byte(fixtureTests)}

	dir := t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	wantExit(t, dir, "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm a", 0, "")

	if err := os.CopyFS(filepath.Join(dir, ".ci"), os.DirFS("..")); err != nil {
		t.Fatal(err)
	}
	return dir
}

func wantExit(t *testing.T, dir, script string, status int, text string) {
	t.Helper()

	cmd := exec.CommandContext(t.Context(), "bash", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "BASE=HEAD", "GOWORK=off", "NOT_RUN_FILE=", "GOVULNDB=", "E2B_CHECKOUT=")

	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != status || !strings.Contains(string(out), text) {
		t.Errorf("%s: %v; want status %d and %q in\n%s", script, err, status, text, out)
	}
}

func TestCheckThatChecksNothingDoesNotPass(t *testing.T) {
	dir := newFixture(t, fstest.MapFS{".ci/suites/fixture.sh": {Data: []byte(fixtureSuite)}})
	wantExit(t, ".", "go build -o '"+dir+"/.git/gate' .", 0, "")

	for _, c := range []struct {
		check  string
		status int
		text   string
	}{
		{`test_package . -run Passes`, 0, "passed in"},
		{`test_package . -run "Passes|Gone"`, 1, "no test has passed for -run Gone"},
		{`test_package . -skip .`, 1, "no test has passed"},
		{`test_package . -run TestSkips`, notRunStatus, "TestSkips: no quotas"},
		{`test_package . -run Lacks`, notRunStatus, "NOT RUN: this machine lacks nft"},
		{`test_package . -run "Lacks|Fails"`, 1, "FAILED"},
		{`verbose_tests . echo PASS`, 1, "no test has passed"},
		{`f() { echo "--- PASS: TestA (0s)"; false; true; }; verbose_tests . f`, 1, "FAILED"},
		{`verbose_tests . go test -v -run "Lacks|Parent"`, notRunStatus, "NOT RUN: this machine lacks nft"},
		{`verbose_tests . go test -v -run "Parent|Fails"`, 1, "FAILED"},
		{`verbose_tests . not_run why`, notRunStatus, "NOT RUN: why"},
		{`expect_tests Skips; test_package . -skip "Fails|Lacks|Parent"`, notRunStatus, "no quotas"},
		{`exit 77`, 1, "FAILED"},
		{`id() { echo 1000; }; soak`, notRunStatus, "NOT RUN: it needs root"},
		{`bash -c ". .ci/lib.sh; need_programs no-such-tool"`, notRunStatus, "NOT RUN: it needs the program"},
		{`in_parallel true`, 1, "nothing to check"},
		{`die() { kill -9 $BASHPID; }; in_parallel die a`, 1, "FAILED"},
		{`many_seeds dns`, 1, "the area dns is empty"},
		{`flock() { ln -s /bin/true $binary; }; FUZZTIME=1x fuzz_target .:FuzzGone`, 1, "no input was generated"},
		{`e2b_sdk`, notRunStatus, "E2B_CHECKOUT is not set"},
		{`vulnerabilities`, notRunStatus, "GOVULNDB is not set"},
		{`GOVULNDB=file:///fake STATUS=1 vulnerabilities`, 1, "FAILED"},
		{`GOVULNDB=file:///fake STATUS=0 vulnerabilities`, 0, "passed in"},
	} {
		wantExit(t, dir, "CHECK='"+c.check+"' .ci/nightly fixture check", c.status, c.text)
	}

	wantExit(t, dir, "CHECK=false .ci/nightly fixture check e2b-sdk", 1, "e2b-sdk NOT RUN")
	wantExit(t, dir, ".ci/nightly fixture check gone", 2, "there is no check gone")
	wantExit(t, dir, ".ci/nightly fixture -shard 99/99", 2, "is empty")
	wantExit(t, dir, "ROUNDS=0 .ci/nightly fixture check", 2, "ROUNDS")
}

func TestReadmeCommandsShareTheirResults(t *testing.T) {
	const readme = "```sh\ngo run .\ngo test -short ./... # a comment\n```\nFor all modules, `go test -short\nwork`.\n"

	dir := newFixture(t, fstest.MapFS{"README.md": {Data: []byte(readme)}})
	script := `. .ci/lib.sh; cache_dir=$PWD/.git results=; gate() { cat; }
		echo 'package m; import ("os"; "testing"); func TestPath(*testing.T) { os.Getenv("PATH") }' >m_test.go
		echo "from the cache: $(readme_tests | grep -cF '(cached)')"`
	wantExit(t, dir, script, 0, "from the cache: 1\n")
}

func TestMutationIsDetectedOnlyByATestThatItBreaks(t *testing.T) {
	const patch = "# Red: %s\n--- a/m.go\n+++ b/m.go\n@@ -1,2 +1,2 @@\n package m\n" +
		"-var state = \"right\"\n+var state = %s\n"

	for _, c := range []struct {
		test, state string
		status      int
		text        string
	}{
		{"TestState", `"wrong"`, 0, "--- FAIL: TestState"},
		{"TestState", `"crash"`, 0, "panic: crash"},
		{"TestState", `"hang"`, 1, "timed out or"},
		{"TestState", `"kill"`, 1, "were killed"},
		{"TestState", `undefined`, 1, "did not build"},
		{"TestFails", `"wrong"`, 1, "also fail without it"},
		{"TestLacks", `"wrong"`, notRunStatus, "not run: this machine lacks nft"},
	} {
		dir := newFixture(t, fstest.MapFS{"testdata/faults/a.patch": {Data: fmt.Appendf(nil, patch, c.test, c.state)}})
		wantExit(t, dir, ".ci/faults", c.status, c.text)
		wantExit(t, dir, ".ci/faults testdata gone", 2, "there is no patch in gone")
	}
}

func TestWorkflowsRunEachSuite(t *testing.T) {
	var workflows []byte
	for _, name := range []string{"nightly", "weekly"} {
		text, err := os.ReadFile("../../.github/workflows/" + name + ".yml")
		if err != nil {
			t.Fatal(err)
		}
		workflows = append(workflows, text...)
	}

	files, err := os.ReadDir("../suites")
	if err != nil {
		t.Fatal(err)
	}

	for _, file := range files {
		suite := strings.TrimSuffix(file.Name(), ".sh")
		wantExit(t, "..", "./nightly -list "+suite, 0, "")

		if suite == "candidate" {
			continue // a maintainer starts it, and the workflows run its checks in their own suites
		}

		jobs := regexp.MustCompile(`suite: `+suite+`,(?: args: -shard (\S+),)? minutes`).FindAllSubmatch(workflows, -1)
		if len(jobs) == 0 {
			t.Errorf("no workflow runs the suite %s", suite)
		}

		for i, job := range jobs {
			shard, want := string(job[1]), fmt.Sprintf("%d/%d", i+1, len(jobs))
			if shard != "" && shard != want {
				t.Errorf("the suite %s has the shard %s, want %s", suite, shard, want)
			}
		}
	}
}
