// Command directories runs $BIN/orchestrator on the directories of a server and a worker that the release has
// written, and checks that the cluster comes back whole. It needs root, crun or runc, iproute2, util-linux and GNU tar.
//
//	directories         checks directories.tar.gz in $RELEASED
//	directories make    writes that archive; it also needs gcc and kubectl
//	directories names   prints the lines of names.txt
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"example.com/released/internal/check"
)

// siteVariable tells the second process of this program its working directory.
const siteVariable = "RELEASED_SITE"

var archive = os.Getenv("RELEASED") + "/directories.tar.gz"

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds)

	if os.Getenv(siteVariable) == "" {
		checkMachine()
		check.Nil(runInNamespaces())

		return
	}

	s := openSite(os.Getenv(siteVariable))
	if slices.Contains(os.Args[1:], "make") {
		makeArchive(s)
	} else {
		checkArchive(s)
	}
}

func checkMachine() {
	if runtime.GOARCH != "amd64" {
		check.LeaveOut("the image in the archive is for amd64")
	}

	ids := check.Must(os.ReadFile("/proc/self/uid_map"))
	if os.Geteuid() != 0 || !strings.Contains(string(ids), "4294967295") {
		check.LeaveOut("the orchestrator needs the machine's root")
	}

	_, noCrun := exec.LookPath("crun")
	_, noRunc := exec.LookPath("runc")
	check.That("crun or runc is installed", noCrun == nil || noRunc == nil, noCrun, noRunc)
}

// runInNamespaces runs this program again, as the first process of new namespaces. However that process ends, all
// machines end with it, and only their files and cgroups are left to remove.
func runInNamespaces() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()

	dir := filepath.Join(os.TempDir(), "released-"+rand.Text()[:8])
	check.Nil(os.Mkdir(dir, 0o700))

	args := []string{"--net", "--pid", "--fork", "--kill-child", "--mount-proc", check.Must(os.Executable())}
	cmd := exec.CommandContext(ctx, "unshare", append(args, os.Args[1:]...)...)
	cmd.Env = append(os.Environ(), siteVariable+"="+dir)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr

	err := cmd.Run()
	if err != nil {
		printLogs(dir)
	}

	return errors.Join(err, removeCgroups(filepath.Base(dir)), os.RemoveAll(dir))
}

func printLogs(dir string) {
	for _, file := range check.Must(filepath.Glob(dir + "/*.log")) {
		text, _ := os.ReadFile(file) // a missing log must not prevent the cleanup
		lines := strings.SplitAfter(string(text), "\n")
		fmt.Printf("the end of %s:\n%s", filepath.Base(file), strings.Join(lines[max(0, len(lines)-10):], ""))
	}
}
