// Package need knows what the fixtures of tests need of the machine, and skips a test at once if something is missing.
// Only test code imports it.
//
// Each test may count on Go, a POSIX shell and the programs in .ci/basic-programs. It asks this package for anything
// else.
package need

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"testing"
)

// StrictEnv names the environment variable that turns these skips into failures. The scripts in .ci set it, since they
// provide everything.
const StrictEnv = "CLUSTERPARTS_STRICT"

// Missing ends a test for which the machine lacks something, which format and args name. It skips the test, or fails it
// if [StrictEnv] is set.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()

	what := fmt.Sprintf(format, args...)
	if os.Getenv(StrictEnv) != "" {
		t.Fatalf("this machine lacks %s, and %s allows no skip", what, StrictEnv)
	} else {
		t.Skipf("this machine lacks %s", what)
	}
}

// Program returns the path of a program, or ends the test.
func Program(t testing.TB, name string) string {
	t.Helper()

	path, err := exec.LookPath(name)
	if err != nil {
		Missing(t, "the program %s", name)
	}

	return path
}

// Programs ends the test unless the machine has all of these programs.
func Programs(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		Program(t, name)
	}
}

// Runtime ends the test unless a node would find an OCI runtime. Without one, pods wait for ever.
func Runtime(t testing.TB) {
	t.Helper()
	if !slices.ContainsFunc([]string{"crun", "runc"}, isInstalled) {
		Missing(t, "the program crun or runc")
	}
}

func isInstalled(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

// Namespaces ends the test if refusal, the result of an attempt to make a namespace, is an error.
func Namespaces(t testing.TB, refusal error) {
	t.Helper()
	if refusal != nil {
		Missing(t, "the right to make namespaces (%v)", refusal)
	}
}

// Signals skips the test on Windows, where a process can only kill another.
func Signals(t testing.TB) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot send a signal to a process")
	}
}

// RemovalOfOpenFiles skips the test on Windows.
func RemovalOfOpenFiles(t testing.TB) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("Windows neither removes nor renames a file that is open")
	}
}

// Symlink makes a symbolic link, or skips the test where that takes a privilege which the user lacks.
func Symlink(t testing.TB, target, link string) {
	t.Helper()

	err := os.Symlink(target, link)
	if err == nil {
		_, err = os.Readlink(link) // Wine reports success, and makes none
	}

	if err != nil && runtime.GOOS == "windows" {
		t.Skipf("this Windows makes no symbolic links: %v", err)
	}
	if err != nil {
		t.Fatal(err)
	}
}
