// Package session works inside a running container: it runs commands there, copies files in and out, and makes an image
// of the container's files. A node and a remote.Client both return a [Session] for a pod, wherever that pod runs:
//
//	s := node.Session(pod.Key())
//	err := s.WriteFile(ctx, "/work/main.py", source, session.WriteOptions{})
//	err = s.Start(ctx, "build", session.Command{Args: []string{"python", "main.py"}, WorkDir: "/work"})
//	next, err := s.Attach(ctx, "build", session.AttachOptions{Stdout: os.Stdout, Stderr: os.Stderr})
//
// The pod's runner does the work, through a [Backend]. Package cluster/container offers every call, and so does
// runnertest.Containers, which needs neither root nor a container runtime. cluster.Processes offers only [Session.Run],
// without User and TTY.
//
// # Errors
//
// Besides the errors that it names, each method may return:
//
//   - a *clusterparts.FieldError for an invalid argument, key of a pod or name of a container;
//   - raftstore.ErrNotFound if there is no such pod;
//   - state.ErrNotRunning if the container does not run, and for a moment while the program of its node restarts;
//   - errors.ErrUnsupported if the pod's runner does not offer the call. A runner that has offered nothing yet gets
//     up to 2 s from the beginning of the run to do so;
//   - raftstore.ErrVersion if the pod's node, or the client's server, is too old for the call;
//   - raftstore.ErrDenied if a client may not write the pod's row;
//   - io.ErrUnexpectedEOF if the pod's node cannot be reached, or the connection breaks or is silent for 10 s. The
//     call may have taken effect, and is worth another try;
//   - [ErrLimit] if the call has to wait behind many of its kind, and none of those ends for a minute;
//   - the errors of the store.
package session
