// Package cause has the codes that are stored beside messages. Code decides by a cause, and never by a message, which
// is for people and may be edited at any time.
//
// A message with a cause reaches Go programs, kubectl and the dashboard as it is. It has Kubernetes' sentence where
// there is one, since people search for that sentence, and no name of Go.
//
// The codes are stored, so none may change.
package cause

// The causes of a pod that has no node.
const (
	Refused         = "Refused" // by admission
	Unschedulable   = "Unschedulable"
	ClaimNotCreated = "ClaimNotCreated" // that of an ephemeral volume
)

// OtherScheduler is the cause of a placement that the cluster's own scheduler has not made.
const OtherScheduler = "OtherScheduler"

// Resized is the cause of each step of a resize.
const Resized = "Resized"

// The causes of a pod or a container that has not started.
const (
	Waiting      = "Waiting" // for something that takes its time, such as a pull; nothing has failed
	PullFailed   = "PullFailed"
	AttachFailed = "AttachFailed"
	MountFailed  = "MountFailed"
	CannotStart  = "CannotStart" // for any other failure
	BackOff      = "BackOff"     // it has ended, and waits for its next run
)

// The causes of a pod or a container that runs, and is not ready.
const (
	ReadinessFailed = "ReadinessFailed"
	ClosedGates     = "ClosedGates"
	Paused          = "Paused"
	NodeNotReady    = "NodeNotReady"
)

// The causes for which a run is stopped.
const (
	StartupFailed    = "StartupFailed"
	LivenessFailed   = "LivenessFailed"
	PostStartFailed  = "PostStartFailed"
	PlannedRestart   = "PlannedRestart" // for another image or size
	Changed          = "Changed"
	Deleted          = "Deleted"
	Expired          = "Expired"
	DeadlineExceeded = "DeadlineExceeded"
	JobEnded         = "JobEnded"
	Rejected         = "Rejected" // by the only node that it can have
	Preempted        = "Preempted"
	EvictedByAPI     = "EvictedByAPI"
	Evicted          = "Evicted" // in any other way
)

// The causes of a run that has ended without being stopped.
const (
	Exited = "Exited" // only its exit code is known
	Failed = "Failed" // the message says more
)

// The causes of a pod that keeps its files.
const (
	Saving     = "Saving"
	SaveFailed = "SaveFailed" // the files stay on the node, and the leader tries again
	Saved      = "Saved"
	FilesLost  = "FilesLost" // with their node, or its disk
)

// The causes of the problems of a route.
const (
	NoCertificate   = "NoCertificate"   // ordering one has failed, or takes its time
	OtherController = "OtherController" // it is no problem if that controller is installed
)

// UnlessLone returns the code, or "" if there is no message: a cause goes with its message.
func UnlessLone(code, message string) string {
	if message == "" {
		return ""
	}
	return code
}
