package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestNestedModulesOfTheLastRelease(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GOWORK", "")

	write := func(name, text string) {
		t.Helper()

		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}

		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	git := func(args ...string) string {
		t.Helper()

		out, err := output("git",
			append([]string{"-c", "user.name=test", "-c", "user.email=test@example.com"}, args...)...)
		if err != nil {
			t.Fatal(err)
		}

		return string(out)
	}

	// commitCalling commits a main module that has one internal function, and a nested module that calls it.
	commitCalling := func(function string) {
		write("internal/part/part.go", "package part\nfunc "+function+"() {}\n")
		write("addon/addon.go", "package addon\nimport \""+mainModule+"/internal/part\"\nvar _ = part."+function+"\n")
		git("add", "-A")
		git("commit", "-m", function)
	}

	check := checkNested
	expect := func(passes bool, want string) {
		t.Helper()

		var out strings.Builder

		err := check(&out)
		if (err == nil) != passes || !strings.Contains(out.String(), want) {
			t.Fatalf("got the error %v and the output %q; want passes = %v and %q", err, &out, passes, want)
		}
	}

	git("init")
	write("go.mod", "module "+mainModule+"\ngo 1.26.0\n")
	write("addon/go.mod", "module "+mainModule+"/addon\ngo 1.26.0\nrequire "+mainModule+" v0.1.0\n")
	write("go.work", "go 1.26.0\nuse .\nuse ./addon\nreplace "+mainModule+" v0.1.0 => ./\n")
	write("go.work.sum", "")
	commitCalling("First")
	write(lastCommitFile, git("rev-parse", "HEAD"))
	expect(true, "1 packages of 1 nested modules compile")

	// The working tree compiles, but the released addon calls the old function.
	commitCalling("Second")
	expect(false, "addon/addon.go:3:14: undefined: part.First")

	git("tag", "v0.10.0-rc.1")
	expect(true, "v0.10.0-rc.1: ")

	commitCalling("Third")
	git("tag", "v0.9.0")
	expect(false, "undefined: part.Second")

	git("tag", "v0.10.0")
	expect(true, "v0.10.0: ")

	// The release's tests run, whatever has become of them in the working tree.
	check = testNested
	write("addon/addon_test.go", "package addon\nimport (\"testing\"; \""+mainModule+"/internal/part\")\n"+
		"func TestCalls(*testing.T) { part.Fourth() }\n"+
		"func TestSkips(t *testing.T) { t.Run(`sub`, (*testing.T).SkipNow) }\n")
	commitCalling("Fourth")
	git("tag", "v0.11.0")
	git("rm", "addon/addon_test.go")

	write(nestedTestsFile, "# no test\n")
	expect(false, "")

	write(nestedTestsFile, "addon TestCalls\naddon TestSkips\n")
	expect(false, "--- SKIP: TestSkips/sub")

	write(nestedTestsFile, "addon TestCalls\naddon TestIsMissing\n")
	expect(false, "--- PASS: TestCalls")

	write(nestedTestsFile, "addon TestCalls # a comment\n")
	expect(true, "1 tests of addon pass")

	write("internal/part/part.go", "package part\nfunc Fourth() { panic(`changed`) }\n")
	expect(false, "--- FAIL: TestCalls")
}

func TestReleasedModuleGetsTheCurrentDependencies(t *testing.T) {
	t.Chdir(t.TempDir())

	const head = "module " + mainModule + "/addon\nrequire " + mainModule + " v0.1.0\n"

	err := os.CopyFS(".", fstest.MapFS{
		"released/go.mod": {Data: []byte(head + "require a.test/dropped v1.0.0\nrequire a.test/lowered v1.8.0\n")},
		"current/go.mod":  {Data: []byte(head + "require a.test/added v1.0.0\nrequire a.test/lowered v1.7.0\n")},
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := adoptRequirements("released", "current"); err != nil {
		t.Fatal(err)
	}

	mod, err := readModFile("released")
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, required := range mod.Require {
		got = append(got, required.Mod.String())
	}
	slices.Sort(got)

	want := []string{"a.test/added@v1.0.0", "a.test/dropped@v1.0.0", "a.test/lowered@v1.7.0"}
	if !slices.Equal(got, want) {
		t.Errorf("the released module requires %q, want %q", got, want)
	}
}
