package gateway_test

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// echoAsCGI reads only what Content-Length announces.
func echoAsCGI(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(io.LimitReader(r.Body, r.ContentLength))
	fmt.Fprintf(w, "%d %s", r.ContentLength, body)
}

func (l *lab) putWithoutLength(path, body string, headers ...string) string {
	response := l.beginRequest("PUT", path, io.MultiReader(strings.NewReader(body)), headers...)
	return reply{response, string(must(io.ReadAll(response.Body)))}.verdict()
}

func TestBufferedBodyArrivesWithItsLength(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		dir, cgi := l.TempDir(), l.startBackend("cgi", echoAsCGI)
		l.open(gateway.Config{TempDir: dir, Limits: gateway.Limits{BufferedBytes: 250_000}}, gateway.Spec{
			Routes: []gateway.Route{
				route(gateway.Route{BufferRequestBody: 200_000}, l.closedAddr("dead"), cgi),
				route(gateway.Route{
					Name:              "short",
					Matches:           under("/short"),
					BufferRequestBody: 100,
					MaxRequestBody:    10,
				},
					cgi),
				{Name: "own", Matches: under("/own"), BufferRequestBody: 200_000, Handler: http.HandlerFunc(echoAsCGI)},
			},
		})

		text := strings.Repeat("0123456", 30_000)
		for _, size := range []int{0, 5, 64 << 10, 64<<10 + 1, 200_000} {
			for _, path := range []string{"/", "/own"} {
				got := l.putWithoutLength(path, text[:size], "Expect: 100-continue")
				expect(l, fmt.Sprint(size, " bytes to ", path), got == fmt.Sprint(size, " ", text[:size]), true)
			}
		}

		expect(l, "beyond the bound", l.putWithoutLength("/", text[:200_001]), "411")
		expect(l, "beyond the bound, with a length", l.send("PUT", "/", text).StatusCode, http.StatusOK)
		expect(l, "beyond MaxRequestBody", l.putWithoutLength("/short", text[:11]), "413")
		expect(l, "files left", len(must(os.ReadDir(dir))), 0)
	})
}

func TestBufferedBodiesShareABound(t *testing.T) {
	inLab(t, func(l *lab) {
		dir := filepath.Join(l.TempDir(), "bodies")
		l.open(gateway.Config{TempDir: dir, Limits: gateway.Limits{BufferedBytes: 150_000}}, gateway.Spec{
			Routes: []gateway.Route{
				{Name: "all", BufferRequestBody: 1 << 40, Backends: to(l.startNamed("a")...)},
			},
		})

		text := strings.Repeat("x", 100_000)
		expect(l, "without the directory", l.putWithoutLength("/", text), "503")
		expect(l, "making it", os.Mkdir(dir, 0o700), nil)
		stalled := l.dialWire("80").say(
			fmt.Sprintf("PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n", len(text), text),
		)
		time.Sleep(time.Second)
		expect(l, "beside another", l.putWithoutLength("/", text), "503")
		expect(l, "a short one beside it", l.putWithoutLength("/", "x"), "a")
		expect(l, "the one that has stalled", stalled.hearReply().StatusCode, http.StatusRequestTimeout)
		l.settledStats()
		expect(l, "after it", l.putWithoutLength("/", text), "a")
	})
}

func TestUnwritableTempDirIsLogged(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logtest.Buffer
		dir := filepath.Join(l.TempDir(), "nowhere")
		l.open(gateway.Config{TempDir: dir, Logger: slog.New(slog.NewTextHandler(&log, nil))}, gateway.Spec{
			Routes: []gateway.Route{{Name: "all", BufferRequestBody: 1 << 20, Backends: to(l.startNamed("a")...)}},
		})

		for range 8 {
			expect(l, "an upload", l.putWithoutLength("/", strings.Repeat("x", 100_000)), "503")
		}
		expect(l, "the warnings", strings.Count(log.String(), "Config.TempDir"), 5)
		expect(l, "the directory is named", strings.Contains(log.String(), "nowhere"), true)
	})
}
