// Package check ends a program with status 1 at the first result that is wrong.
package check

import (
	"fmt"
	"log"
	"os"
	"strings"
	"time"
)

// patience is so long that only a hang exceeds it.
const patience = 3 * time.Minute

// That ends the program unless ok is true.
func That(claim string, ok bool, got ...any) {
	if !ok {
		log.Fatalf("NOT SO: %s; got %+v", claim, got)
	}

	log.Println("ok:", claim)
}

// Nil ends the program if there is an error.
func Nil(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Must returns the value, or ends the program if there is an error.
func Must[T any](value T, err error) T {
	Nil(err)

	return value
}

// Eventually calls try until it returns nil.
func Eventually(claim string, try func() error) {
	deadline := time.Now().Add(patience)

	for {
		err := try()
		if err == nil || time.Now().After(deadline) {
			That(claim, err == nil, err)
			return
		}

		time.Sleep(200 * time.Millisecond)
	}
}

// LeaveOut ends the program with status 0, because this machine cannot run it.
func LeaveOut(reason string) {
	fmt.Println("left out:", reason)
	os.Exit(0)
}

// Lines returns the lines of a file below programs/, without comments and empty lines.
func Lines(file string) []string {
	text := Must(os.ReadFile(os.Getenv("RELEASED") + "/programs/" + file))

	var lines []string
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasPrefix(line, "#") {
			lines = append(lines, line)
		}
	}

	return lines
}
