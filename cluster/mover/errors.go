package mover

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"unicode"

	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
	"github.com/clusterparts/clusterparts/raftstore"
)

var (
	// ErrUnavailable means that a node is down, does not answer, or lacks the [Addon], as earlier releases do.
	ErrUnavailable = errors.New("mover: a node is not available")
	// ErrNoTarget means that no node can take a claim together with the claim's pods.
	ErrNoTarget = errors.New("mover: no node can take the claim")
	// ErrNoRoom means that a disk, or a volume with an enforced size, is too small for the data.
	ErrNoRoom = filetree.ErrNoRoom
	// ErrNoData means that a claim has no storage yet, or that a node lacks the claim's data.
	ErrNoData = errors.New("mover: the claim has no data")
	// ErrNotEmpty means that a claim has files, which the call would replace or leave behind.
	ErrNotEmpty = errors.New("mover: the claim has files")
	// ErrInUse means that a pod uses the claim that is to be backed up, or that the files changed during the backup.
	ErrInUse = errors.New("mover: the claim is in use")
	// ErrDamaged means that a backup, or the data that a node has sent, is incomplete or invalid.
	ErrDamaged = filetree.ErrDamaged
	// ErrAbandoned means that a transfer was given up: because of [Cancel], because a claim was deleted, because a node
	// was removed or the target is being drained, or because the store was restored.
	ErrAbandoned = errors.New("mover: the transfer was abandoned")

	// errTryAgain is for what passes by itself. Any other error that a node reports ends its transfer.
	errTryAgain = errors.New("mover: try again")
)

// errorKinds are the errors that keep their identity on their way to another node or into the store.
var errorKinds = []struct {
	name string
	err  error
}{
	{"tryAgain", errTryAgain},
	{"abandoned", ErrAbandoned},
	{"unavailable", ErrUnavailable},
	{"noRoom", ErrNoRoom},
	{"noRoom", syscall.ENOSPC},
	{"noTarget", ErrNoTarget},
	{"noData", ErrNoData},
	{"notEmpty", ErrNotEmpty},
	{"inUse", ErrInUse},
	{"inUse", filetree.ErrChanged},
	{"damaged", ErrDamaged},
	{"unsupported", errors.ErrUnsupported},
	{"denied", raftstore.ErrDenied},
	{"conflict", raftstore.ErrConflict},
}

// failure is an error that a node has reported, or that has ended a transfer.
type failure struct {
	Kind string `json:"kind,omitempty"`
	Text string `json:"text"`
}

func (f *failure) Error() string { return f.Text }

func (f *failure) Unwrap() error {
	for _, kind := range errorKinds {
		if kind.name == f.Kind {
			return kind.err
		}
	}
	return nil
}

// describeFailure returns nil for nil.
func describeFailure(err error) *failure {
	if err == nil {
		return nil
	}

	f := &failure{Text: shorten(err.Error())}
	for _, kind := range errorKinds {
		if f.Kind == "" && errors.Is(err, kind.err) {
			f.Kind = kind.name
		}
	}

	return f
}

// shorten makes a text fit for a row and for a terminal. It may be a worker's.
func shorten(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, fmt.Sprintf("%.700s", text))
}

// errorOf returns an error that matches kind, and has only its own text.
func errorOf(kind error, format string, args ...any) error {
	return fmt.Errorf("%s%.0w", fmt.Sprintf(format, args...), kind)
}
