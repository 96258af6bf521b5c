package gateway

import (
	"cmp"
	"io"
	"log/slog"
	"net/http"
	"os"
)

var (
	errLengthRequired = &refusal{
		http.StatusLengthRequired, "the body has no length, and exceeds BufferRequestBody or Limits.BufferedBytes",
	}
	errBuffersFull = &refusal{http.StatusServiceUnavailable, "Limits.BufferedBytes is reached"}
	errBufferFile  = &refusal{http.StatusServiceUnavailable, "buffering the request's body"}
)

// bodyFile holds a buffered body that does not fit Limits.ReplayBytes. Its methods accept nil.
type bodyFile struct {
	gateway *Gateway
	file    *os.File
	size    int64 // counted in Gateway.bufferedBytes
	hasName bool
}

func (g *Gateway) newBodyFile() (*bodyFile, *refusal) {
	file, err := os.CreateTemp(g.tempDir, "gateway-body-")
	if err != nil {
		return nil, g.reportBufferError(err)
	}
	// Without a name it is gone even after a crash. Windows does not remove a file that is open.
	return &bodyFile{gateway: g, file: file, hasName: os.Remove(file.Name()) != nil}, nil
}

// reportBufferError warns of a directory that is missing, read-only or full, since there may be no access log.
func (g *Gateway) reportBufferError(err error) *refusal {
	const msg = "cannot buffer request bodies, so such uploads get 503; check TMPDIR (in Go, Config.TempDir)"
	level := g.bufferErrors.Level(slog.LevelWarn, msg, "")
	g.log.Log(g.ctx, level, msg, "dir", cmp.Or(g.tempDir, os.TempDir()), "error", err)
	return errBufferFile.withCause(err)
}

func (f *bodyFile) appendBytes(p []byte) *refusal {
	f.size += int64(len(p))
	if f.gateway.bufferedBytes.Add(int64(len(p))) > f.gateway.limits.BufferedBytes {
		return errBuffersFull
	}
	if _, err := f.file.Write(p); err != nil {
		return f.gateway.reportBufferError(err)
	}
	return nil
}

func (f *bodyFile) discard() {
	if f == nil {
		return
	}
	f.file.Close()
	if f.hasName {
		os.Remove(f.file.Name()) //nolint:errcheck // the request has ended, so there is nobody to tell
	}
	f.gateway.bufferedBytes.Add(-f.size)
}

// maybeBufferBody reads all of a body that has no length, and gives it one.
func (x *exchange) maybeBufferBody() (refused *refusal) {
	g, body := x.gateway, x.body
	if x.route.bufferRequestBody == 0 || body == nil || body.length >= 0 || x.isGRPC || x.route.redirect != nil {
		return nil
	}

	delete(x.request.Header, "Expect") // the first read answers it
	buffer := copyBuffers.Get().(*copyBuffer)
	defer copyBuffers.Put(buffer)

	length := int64(0)
	for from := body.newReader(); !body.isComplete(); {
		earlier := body.kept // nobody else has the body yet
		n, err := from.Read(buffer[:])
		if err != nil && err != io.EOF { //nolint:errorlint // io.Reader returns it as it is
			return refusalOfContext(x.ctx)
		}

		length += int64(n)
		if length > min(x.route.bufferRequestBody, g.limits.BufferedBytes) {
			return errLengthRequired
		}
		if body.canReplay() {
			continue
		}

		if x.bodyFile == nil {
			x.bodyFile, refused = g.newBodyFile()
			if refused != nil {
				return refused
			}
		}

		for _, piece := range [...][]byte{earlier, buffer[:n]} {
			refused = x.bodyFile.appendBytes(piece)
			if refused != nil {
				return refused
			}
		}
	}

	body.length, body.trailerNames = length, nil
	if x.bodyFile != nil {
		x.body = &requestBody{
			source:   io.NewSectionReader(x.bodyFile.file, 0, length),
			length:   length,
			watchdog: &x.watchdog,
		}
	}

	return nil
}
