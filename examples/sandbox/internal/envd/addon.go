package envd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	addonName = "envd"
	// maxAddonBytes bounds a question or an answer. JSON may need six bytes for one of a file's name.
	maxAddonBytes = 8 * maxWatcherBytes
)

const (
	verbWatch   = "watch"
	verbPoll    = "poll"
	verbUnwatch = "unwatch"
	verbDisk    = "disk"
)

// A connection to the addon carries one question and its answer.
type question struct {
	Verb    string
	Sandbox Sandbox
	Watcher string
	Watch   watchRequest
}

type answer struct {
	Events []fileEvent
	Bytes  int64
	Error  *Error
}

// Addon lets each server ask what only one node knows: the events of a polled watch, and a pod's use of the disk. All
// nodes need the addon.
func Addon() cluster.Addon {
	open := func(node *cluster.Node) (cluster.Attachment, error) {
		a := &addon{node: node, watchers: watchers{bySandbox: map[string]map[string]*watcher{}}}
		return cluster.Attachment{Run: a.watchers.run, Serve: a.serve}, nil
	}

	return cluster.Addon{Name: addonName, Open: open}
}

type addon struct {
	node     *cluster.Node
	watchers watchers
}

func (a *addon) serve(ctx context.Context, _ string, conn net.Conn) {
	var q question
	if err := json.NewDecoder(io.LimitReader(conn, maxAddonBytes)).Decode(&q); err != nil {
		return
	}

	var reply answer
	switch q.Verb {
	case verbWatch:
		q.Sandbox.Explain = explainDeletion
		reply.Error = a.watchers.add(newTarget(a.node, q.Sandbox), q.Watcher, q.Watch)
	case verbPoll:
		reply.Events, reply.Error = a.watchers.poll(q.Sandbox.ID, q.Watcher)
	case verbUnwatch:
		reply.Error = a.watchers.remove(q.Sandbox.ID, q.Watcher)
	case verbDisk:
		reply.Bytes, reply.Error = a.measureDisk(ctx, q.Sandbox.PodKey)
	default:
		reply.Error = errorf(http.StatusNotImplemented, "a node is too old for the request")
	}

	_ = json.NewEncoder(conn).Encode(reply) // the other node notices
}

// explainDeletion is all that a watcher needs to know of its sandbox, since each poll looks at the sandbox's state.
func explainDeletion(_ context.Context, err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return errorf(StatusGone, "the sandbox is gone")
	}
	return err
}

func (a *addon) measureDisk(ctx context.Context, podKey string) (int64, *Error) {
	for _, usage := range a.node.DiskUsage(ctx) {
		if usage.Pod == podKey {
			return usage.Total.Bytes, nil
		}
	}
	return 0, errorf(http.StatusServiceUnavailable, "the sandbox's files have not been counted yet")
}

// DiskUsed returns the bytes that count against a running pod's limit, by the last count of the pod's node.
func (s *Server) DiskUsed(ctx context.Context, pod workload.Pod) (int64, error) {
	a, err := ask(ctx, s.node, pod.Status.Node, question{Verb: verbDisk, Sandbox: Sandbox{PodKey: pod.Key()}})
	return a.Bytes, err
}

func ask(ctx context.Context, from *cluster.Node, to string, q question) (a answer, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*patience)
	defer cancel()

	conn, err := from.DialAddon(ctx, to, addonName)
	if err != nil {
		return a, fmt.Errorf("reaching the addon of node %s: %w", to, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if err := json.NewEncoder(conn).Encode(q); err != nil {
		return a, fmt.Errorf("asking node %s: %w", to, err)
	}
	if err := json.NewDecoder(io.LimitReader(conn, maxAddonBytes)).Decode(&a); err != nil {
		return a, fmt.Errorf("reading the answer of node %s: %w", to, err)
	}

	if a.Error != nil {
		return a, a.Error
	}
	return a, nil
}
