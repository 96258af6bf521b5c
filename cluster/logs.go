package cluster

import (
	"errors"
	"io"
)

// SKELETON for the logs of pods.

type logRequest struct{}

// acceptLogRequest returns the function that streams a log to another node, or why the request is refused.
func (n *Node) acceptLogRequest(logRequest) (func(*lineConn) error, error) {
	return nil, errors.ErrUnsupported
}

type podLog struct{}

// newPodLog returns Running.Log for the pod with that directory. It must do no I/O before the first Write.
func newPodLog(dir string) *podLog { return &podLog{} }

func (*podLog) Write(b []byte) (int, error) { return io.Discard.Write(b) }
func (*podLog) Close() error                { return nil }
