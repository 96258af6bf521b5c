package mover

import (
	"errors"
	"fmt"
	"strings"
	"unicode"

	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
	"github.com/clusterparts/clusterparts/internal/errorkind"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore"
)

var (
	// ErrUnavailable means that a node is down, does not answer, or lacks the [Addon].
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
	// For a move or a restore, it means that nothing would replace a pod that uses the claim.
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
var errorKinds = errorkind.List{
	{Name: "tryAgain", Err: errTryAgain},
	{Name: "abandoned", Err: ErrAbandoned},
	{Name: "unavailable", Err: ErrUnavailable},
	{Name: "noRoom", Err: ErrNoRoom},
	{Name: "noTarget", Err: ErrNoTarget},
	{Name: "noData", Err: ErrNoData},
	{Name: "notEmpty", Err: ErrNotEmpty},
	{Name: "inUse", Err: ErrInUse},
	{Name: "inUse", Err: filetree.ErrChanged},
	{Name: "damaged", Err: ErrDamaged},
	{Name: "unsupported", Err: errors.ErrUnsupported},
	{Name: "denied", Err: raftstore.ErrDenied},
	{Name: "conflict", Err: raftstore.ErrConflict},
}

// failure is an error that a node has reported, or that has ended a transfer.
type failure struct {
	Kind string `json:"kind,omitempty"`
	Text string `json:"text"`
}

func (f *failure) Error() string { return f.Text }

func (f *failure) Unwrap() error { return errorKinds.Find(f.Kind) }

// describeFailure returns nil for nil.
func describeFailure(err error) *failure {
	if err == nil {
		return nil
	}

	text := shorten(err.Error())
	if platform.IsDiskFull(err) {
		err = errors.Join(err, ErrNoRoom)
	}
	return &failure{Kind: errorKinds.NameOf(err), Text: text}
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
	return errorkind.New(fmt.Sprintf(format, args...), kind)
}
