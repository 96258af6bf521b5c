package api

import (
	"context"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// v1Routes are those that ../API.md describes.
func v1Routes(ports Ports) map[string]handler {
	const box = "/v1/sandboxes/{sandbox}"

	return map[string]handler{
		"GET /v1/pools":     listPools,
		"GET /v1/sandboxes": listSandboxes,

		"PUT " + box:              createSandbox,
		"GET " + box:              inSandbox(showSandbox),
		"DELETE " + box:           inSandbox(deleteSandbox),
		"PUT " + box + "/expiry":  inSandbox(moveExpiry),
		"POST " + box + "/pause":  inSandbox(pauseSandbox),
		"POST " + box + "/resume": inSandbox(resumeSandbox),
		"POST " + box + "/sleep":  inSandbox(putToSleep),
		"POST " + box + "/start":  inSandbox(startSandbox),

		"POST " + box + "/run":                 inSandbox(runCommand, stateRunning),
		"GET " + box + "/commands":             inSandbox(listCommands, withProcesses...),
		"PUT " + box + "/commands/{id}":        inSandbox(startCommand, stateRunning),
		"GET " + box + "/commands/{id}/output": inSandbox(followCommand, withProcesses...),
		"GET " + box + "/commands/{id}/events": inSandbox(followEvents, withProcesses...),
		"POST " + box + "/commands/{id}/input": inSandbox(sendInput, stateRunning),
		"PUT " + box + "/commands/{id}/size":   inSandbox(resizeTerminal, stateRunning),
		"POST " + box + "/commands/{id}/kill":  inSandbox(killCommand, stateRunning),
		"DELETE " + box + "/commands/{id}":     inSandbox(removeCommand, withProcesses...),

		"PUT " + box + "/files/{path...}":        inSandbox(writeFile, withProcesses...),
		"GET " + box + "/files/{path...}":        inSandbox(readFile, withFiles...),
		"PUT " + box + "/directories/{path...}":  inSandbox(copyIn, withProcesses...),
		"GET " + box + "/directories/{path...}":  inSandbox(copyOut, withFiles...),
		"POST " + box + "/directories/{path...}": inSandbox(makeDirectory, withProcesses...),
		"DELETE " + box + "/files/{path...}":     inSandbox(removeFile, withFiles...),
		"POST " + box + "/move/{path...}":        inSandbox(moveFile, withProcesses...),
		"GET " + box + "/stat/{path...}":         inSandbox(statFile, withFiles...),
		"GET " + box + "/list/{path...}":         inSandbox(listFiles, withFiles...),
		"GET " + box + "/watch/{path...}":        inSandbox(watchFiles, withProcesses...),

		"GET " + box + "/allow":           inSandbox(showAllowList),
		"PUT " + box + "/allow":           inSandbox(replaceAllowList),
		"PUT " + box + "/ports/{port}":    inSandbox(ports.expose, stateRunning),
		"DELETE " + box + "/ports/{port}": inSandbox(ports.unexpose),

		"GET /v1/snapshots":               listSnapshots,
		"PUT /v1/snapshots/{snapshot}":    createSnapshot,
		"DELETE /v1/snapshots/{snapshot}": deleteSnapshot,
	}
}

// serveV1 words the mux's own answers too: a client would take its redirect of an upload for a success.
func (s *Service) serveV1(ports Ports) http.HandlerFunc {
	mux, methods := http.NewServeMux(), map[string][]string{}
	for pattern, handle := range v1Routes(ports) {
		mux.Handle(pattern, s.serve(handle))

		method, path, _ := strings.Cut(pattern, " ")
		methods[path] = append(methods[path], method)
	}

	for path, allowed := range methods {
		slices.Sort(allowed)
		mux.HandleFunc(path, func(out http.ResponseWriter, in *http.Request) {
			out.Header().Set("Allow", strings.Join(allowed, ", "))
			s.fail(&request{in: in, out: out}, errMethod)
		})
	}
	mux.HandleFunc("/", func(out http.ResponseWriter, in *http.Request) {
		s.fail(&request{in: in, out: out}, &missingError{kind: "route", name: in.URL.Path})
	})

	return func(out http.ResponseWriter, in *http.Request) {
		if err := cleanPath(in.URL); err != nil {
			s.fail(&request{in: in, out: out}, err)
			return
		}
		mux.ServeHTTP(out, in)
	}
}

var emptyElements = regexp.MustCompile(`/(\.?/)*(\.$)?`)

// cleanPath lets a client append an absolute path to a route. With "..", DELETE of a file could reach its sandbox.
func cleanPath(u *url.URL) (err error) {
	escaped := u.EscapedPath()
	if strings.Contains(escaped+"/", "/../") {
		return invalid("path", `must have no ".."`)
	}

	u.RawPath = emptyElements.ReplaceAllString(escaped, "/")
	u.Path, err = url.PathUnescape(u.RawPath)
	return err
}

// inSandbox gives a handler the caller's sandbox that the path names. If states are given, it must be in one of them.
func inSandbox(handle func(context.Context, *request, sandbox) error, states ...string) handler {
	return func(ctx context.Context, r *request) error {
		box, err := r.find(ctx, r.in.PathValue("sandbox"))
		if err != nil {
			return err
		}
		if err := box.require(states...); err != nil {
			return err
		}

		return box.explain(ctx, handle(ctx, r, box))
	}
}
