package container

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A container that does not start has a fault of its own, or meets one of its node. Only in the second case is another
// node worth a try.

// pullError is a pull that may succeed on another node.
type pullError struct {
	error
	reason string
}

func (e pullError) Unwrap() error      { return e.error }
func (e pullError) WaitReason() string { return e.reason }

// Kubernetes' words for a pull that has failed, and for one that is not repeated yet.
const (
	reasonPullError   = "ErrImagePull"
	reasonPullBackOff = "ImagePullBackOff"
)

func showsPullError(s workload.PodStatus) bool {
	return s.Reason == reasonPullError || s.Reason == reasonPullBackOff
}

// backoffError is a failed pull that the store of images does not repeat for a while. Its method BacksOff tells the
// node to add no backoff of its own.
type backoffError struct{ error }

func (e backoffError) Unwrap() error { return e.error }
func (backoffError) BacksOff()       {}

// classifyPullError blames the pod for what a registry has answered, and for a registry that has no address. So a pod
// does not carry a rate limit from node to node. The network, the disk and the platform are the node's, and so are the
// images that it has been given.
func classifyPullError(err error, policy image.Policy) error {
	reason := reasonPullError
	if backoff, backsOff := errors.AsType[*image.BackoffError](err); backsOff {
		err = backoffError{err}
		if backoff.Repeated {
			reason = reasonPullBackOff
		}
	}

	_, isBadName := errors.AsType[*clusterparts.FieldError](err)
	lookup, isLookup := errors.AsType[*net.DNSError](err)
	answers := []error{image.ErrNotFound, image.ErrDenied, image.ErrRateLimited, image.ErrInvalid, image.ErrTooLarge}
	isAnswer := slices.ContainsFunc(answers, func(answer error) bool { return errors.Is(err, answer) })

	switch {
	case isBadName:
		return &runner.PodError{Reason: "InvalidImageName", Err: err}
	case policy == image.Never && errors.Is(err, image.ErrNotFound):
		return pullError{err, "ErrImageNeverPull"}
	case isAnswer, isLookup && lookup.IsNotFound:
		return &runner.PodError{Reason: reason, Err: err}
	}

	return pullError{err, reason}
}

// podStartError is a StartError for which the pod is to blame.
type podStartError struct{ *exitError }

func (e podStartError) Unwrap() error { return &runner.PodError{Reason: e.reason, Err: e.exitError} }

// namesProgram reports whether a runtime's refusal is about the container's program. Runtimes have no code for that,
// but they quote the program's name, each in its own way.
func namesProgram(refusal, program string) bool {
	isQuote := func(r rune) bool { return strings.ContainsRune("\"'`\\", r) }
	return slices.Contains(strings.FieldsFunc(refusal, isQuote), program)
}

// tightMemory is the limit below which a runtime may well fail for lack of memory, whatever words it has for that.
const tightMemory = 8 << 20

// blameMemoryLimit adds the limit to a runtime's refusal that the limit may have caused. No runtime states it.
func (c *containerRun) blameMemoryLimit(refusal string) string {
	ofPod := c.whole.TotalLimit("memory")
	limit := cmp.Or(c.pod.Limits["memory"], ofPod)
	if ofPod > 0 {
		limit = min(limit, ofPod)
	}

	if limit > 0 && (limit < tightMemory || strings.Contains(refusal, "memory limit")) {
		return fmt.Sprintf("it did not start with a limit of %d bytes of memory: %s", limit, refusal)
	}

	return refusal
}

// hideRunName makes a message the same for each attempt, so that its events merge. The name of a run is random.
func hideRunName(message, run string) string { return strings.ReplaceAll(message, run, "*") }

// namelessError is an error without the name of its run.
type namelessError struct {
	error
	run string
}

func (e namelessError) Error() string { return hideRunName(e.error.Error(), e.run) }
func (e namelessError) Unwrap() error { return e.error }
