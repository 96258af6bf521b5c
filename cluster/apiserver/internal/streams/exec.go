package streams

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"math"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/websocket"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/remotecommand"
	"k8s.io/streaming/pkg/httpstream"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/wording"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

var (
	sessionProtocols = []string{
		remotecommand.StreamProtocolV4Name, remotecommand.StreamProtocolV3Name, remotecommand.StreamProtocolV2Name,
	}
	channelProtocols = append([]string{
		remotecommand.StreamProtocolV5Name, "v4.base64.channel.k8s.io", "base64.channel.k8s.io", "channel.k8s.io", "",
	}, sessionProtocols...)
)

// command is an exec or, without a Command, an attach.
type command struct {
	corev1.PodExecOptions
	exec func(context.Context, state.ExecOptions) error
}

func (s *Server) serveCommand(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	o := corev1.PodExecOptions{
		Stdin:     q.Flag("stdin"),
		Stdout:    q.Flag("stdout"),
		Stderr:    q.Flag("stderr"),
		TTY:       q.Flag("tty"),
		Container: q.Query.Get("container"),
	}

	var options runtime.Object = &corev1.PodAttachOptions{
		Stdin:     o.Stdin,
		Stdout:    o.Stdout,
		Stderr:    o.Stderr,
		TTY:       o.TTY,
		Container: o.Container,
	}
	if q.Subresource == "exec" {
		o.Command, options = q.Query["command"], &o
	}

	pod, err := s.enterPod(r.Context(), q, options)
	if err != nil {
		return err
	}

	container, err := findContainer(pod, q)
	if err != nil {
		return err
	}

	o.Stderr = o.Stderr && !o.TTY // a terminal has one output
	inputStaysOpen := q.Subresource == "attach" && (!container.StdinOnce || container.TTY)
	c := command{o, func(ctx context.Context, opts state.ExecOptions) error {
		if inputStaysOpen && opts.Stdin != nil {
			opts.Stdin = podexec.DetachingInput{Reader: opts.Stdin}
		}
		return s.Exec(ctx, pod.Key(), opts)
	}}

	switch {
	case q.Subresource == "exec" && len(o.Command) == 0: // it would attach
		return badRequest("command is required")
	case !o.Stdin && !o.Stdout && !o.Stderr:
		return badRequest("one of stdin, stdout and stderr is required")
	case websocket.IsWebSocketUpgrade(r):
		return c.serveSocket(w, r)
	}

	return c.serveSession(w, r)
}

func (c command) serveSocket(w http.ResponseWriter, r *http.Request) error {
	ctx, s, err := acceptSocket(w, r, channelProtocols...)
	if err != nil {
		return err
	}
	defer s.close()

	inputs := s.inputs(ctx, remotecommand.StreamStdIn, remotecommand.StreamResize)
	result := s.output(remotecommand.StreamErr)

	o := state.ExecOptions{
		Container: c.Container,
		Command:   c.Command,
		TTY:       c.TTY,
		Resize:    followSizes(inputs[1], &s.running),
	}
	if c.Stdin {
		o.Stdin = inputs[0]
	} else {
		inputs[0].Close()
	}

	first := result
	if c.Stderr {
		o.Stderr = s.output(remotecommand.StreamStdErr)
		first = o.Stderr
	}

	if c.Stdout {
		o.Stdout = s.output(remotecommand.StreamStdOut)
		first = o.Stdout
	}

	_, _ = first.Write(nil) // some clients wait for a first message
	err = c.exec(ctx, o)
	inputs[0].Close()
	writeResult(result, s.conn.Subprotocol(), err)
	s.finish(ctx)
	return nil
}

func (c command) serveSession(w http.ResponseWriter, r *http.Request) error {
	ctx, s, err := acceptSession(w, r, sessionProtocols...)
	if err != nil {
		return err
	}
	defer s.close()

	byType := c.awaitStreams(ctx, s)
	if byType == nil {
		return nil
	}

	o := state.ExecOptions{
		Container: c.Container,
		Command:   c.Command,
		TTY:       c.TTY,
		Stdout:    byType[corev1.StreamTypeStdout],
		Stderr:    byType[corev1.StreamTypeStderr],
	}
	if c.Stdin {
		o.Stdin = wholeInput{byType[corev1.StreamTypeStdin], func() bool { return s.hasEnded(ctx) }}
	}

	if sizes := byType[corev1.StreamTypeResize]; sizes != nil {
		o.Resize = followSizes(sizes, &s.running)
	}

	result := byType[corev1.StreamTypeError]
	running, stop := context.WithCancel(ctx)
	s.running.Go(func() {
		for retry.Sleep(running, keepAlive) {
			_, _ = result.Write(nil) // a failure ends the session
		}
	})

	err = c.exec(ctx, o)
	stop()
	writeResult(result, s.protocol, err)

	for _, stream := range byType {
		s.endStream(stream)
	}

	retry.Sleep(ctx, patience)
	return nil
}

// awaitStreams returns nil unless the client opens just those that it has asked for.
func (c command) awaitStreams(ctx context.Context, s *session) map[string]httpstream.Stream {
	defer time.AfterFunc(patience, s.cancel).Stop()
	byType := map[string]httpstream.Stream{}
	missing := map[string]bool{
		corev1.StreamTypeError:  true,
		corev1.StreamTypeStdin:  c.Stdin,
		corev1.StreamTypeStdout: c.Stdout,
		corev1.StreamTypeStderr: c.Stderr,
		corev1.StreamTypeResize: c.TTY && s.protocol != remotecommand.StreamProtocolV2Name,
	}

	maps.DeleteFunc(missing, func(_ string, wanted bool) bool { return !wanted })

	for len(missing) > 0 {
		stream := s.acceptStream(ctx)
		if stream == nil {
			return nil
		}

		kind := stream.Headers().Get(corev1.StreamType)
		if !missing[kind] {
			return nil
		}

		byType[kind] = stream
		delete(missing, kind)
	}

	return byType
}

const maxSizeBytes = 1024

// followSizes keeps the latest size of a terminal, until the input ends.
func followSizes(input io.Reader, running *sync.WaitGroup) <-chan workload.TerminalSize {
	sizes := make(chan workload.TerminalSize, 1)
	running.Go(func() {
		var size workload.TerminalSize
		limited := &io.LimitedReader{R: input, N: maxSizeBytes}
		for decoder := json.NewDecoder(limited); decoder.Decode(&size) == nil; limited.N = maxSizeBytes {
			select {
			case <-sizes:
			default:
			}
			sizes <- size
		}

		_, _ = io.Copy(io.Discard, input) // it would hold up the command's own
	})

	return sizes
}

// writeResult sends a Status from v4 on, and before that only the text of a failure.
func writeResult(to io.Writer, protocol string, err error) {
	status := metav1.Status{Status: metav1.StatusSuccess}
	if exit, ok := errors.AsType[*state.ExitError](err); ok {
		status = metav1.Status{
			Status: metav1.StatusFailure, Reason: remotecommand.NonZeroExitCodeReason, Message: exit.Error(),
			Details: &metav1.StatusDetails{
				Causes: []metav1.StatusCause{
					{Type: remotecommand.ExitCodeCauseType, Message: strconv.Itoa(min(exit.Code, math.MaxUint8))},
				},
			},
		}
	} else if err != nil {
		status = kube.StatusOf(err)
		status.Message = wording.Error(err)
	}

	if strings.HasPrefix(protocol, "v4.") || strings.HasPrefix(protocol, "v5.") {
		_, _ = to.Write(kube.Encode(status))
	} else if err != nil {
		_, _ = io.WriteString(to, status.Message)
	}
}
