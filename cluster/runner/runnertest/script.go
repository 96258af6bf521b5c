package runnertest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
)

// The files of the shared directory. The test makes the first group, and the pod the second.
const (
	fileRun       = "run"     // without it the pod ends, so that none is left whatever the runner does
	filePing      = "ping"    // the pod removes it
	fileChild     = "child"   // start a child, which removes filePing too
	fileSucceed   = "succeed" // exit with 0
	fileFail      = "fail"    // exit with failureCode
	fileLastWords = "speak"   // write lastWords, once
	fileHealthy   = "healthy"

	fileStarts   = "starts" // a line for each
	fileStopping = "stopping"
	fileSpoke    = "spoke"
	fileProbing  = "probing"
)

const (
	failureCode    = 3
	standardOutput = "to standard output"
	standardError  = "to standard error"
	lastWords      = "last words"
	sharedKey      = "runnertest.clusterparts.github.io/shared" // an annotation
)

// script has no dollar sign, which runners expand in different ways. A request to stop does not end it. It reads the
// order to exit before the one to speak, since they are given in the other order.
var script = strings.Join([]string{
	"trap ': >" + fileStopping + "' TERM",
	"echo >>" + fileStarts,
	"[ ! -e " + fileChild + " ] || while [ -e " + fileRun + " ]; do rm -f " + filePing + "; sleep 0.02; done &",
	"echo " + standardOutput,
	"echo " + standardError + " >&2",
	"speak() { [ ! -e " + fileLastWords + " ] || [ -e " + fileSpoke + " ] || { echo " + lastWords + " && : >" +
		fileSpoke + "; }; }",
	"while [ -e " + fileRun + " ]; do",
	"[ ! -e " + fileSucceed + " ] || { speak; exit 0; }",
	"[ ! -e " + fileFail + " ] || exit " + strconv.Itoa(failureCode),
	"[ ! -e " + filePing + " ] || rm -f " + filePing,
	"speak",
	"sleep 0.02",
	"done",
}, "\n")

// Act is the pod of the tests as a function, for a runner whose pods are not commands:
//
//	runnertest.Config{Run: runner.Goroutines{"sh": runnertest.Act}.Run, InProcess: true}
//
// It takes the end of ctx as the request to stop, returns when r.Kill is closed, and writes to r.Log.
func Act(ctx context.Context, r runner.Running) error {
	shared := sharedDir(r.Annotations[sharedKey])
	if shared == "" {
		return errors.New("runnertest: this is not one of the tests' pods")
	}

	err := shared.appendLine(fileStarts)
	fmt.Fprintf(r.Log, "%s\n%s\n", standardOutput, standardError)
	for stop := ctx.Done(); err == nil && shared.has(fileRun); {
		succeed := shared.has(fileSucceed)
		if shared.has(fileLastWords) && !shared.has(fileSpoke) {
			fmt.Fprintln(r.Log, lastWords)
			err = shared.appendLine(fileSpoke)
		}

		if succeed {
			break
		}
		if shared.has(fileFail) {
			return exitCode(failureCode)
		}

		_ = os.Remove(shared.path(filePing)) // there may be none
		select {
		case <-stop:
			stop = nil
			if err == nil {
				err = shared.appendLine(fileStopping)
			}
		case <-r.Kill:
			return errors.New("killed")
		case <-time.After(20 * time.Millisecond):
		}
	}

	return err
}

type exitCode int

func (c exitCode) Error() string { return fmt.Sprint("exit status ", int(c)) }
func (c exitCode) ExitCode() int { return int(c) }

type sharedDir string

func (d sharedDir) path(name string) string { return filepath.Join(string(d), name) }

func (d sharedDir) has(name string) bool {
	_, err := os.Stat(d.path(name))
	return err == nil
}

func (d sharedDir) appendLine(name string) error {
	f, err := os.OpenFile(d.path(name), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o666)
	if err != nil {
		return err
	}
	_, err = f.WriteString("\n")
	return errors.Join(err, f.Close())
}
