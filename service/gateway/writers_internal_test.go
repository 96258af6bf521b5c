package gateway

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"
)

func FuzzJSONHandlerWritesAsSlog(f *testing.F) {
	for _, text := range []string{"/a?b=<c>&d", `"`, `\`, "\n", "\x7f", "\xff", "é\u2028"} {
		f.Add(text, int64(1500))
	}

	f.Fuzz(func(t *testing.T, text string, n int64) {
		var got, want strings.Builder
		start := time.Unix(1e9, n%1e9).In(time.FixedZone("", 5400))
		attrs := logAttrs{}.addText("target", text).addOutcome(outcome{sent: n, duration: time.Duration(n)}, nil, nil,
			"a:1", 2, "")
		for _, h := range []slog.Handler{NewJSONHandler(&got), slog.NewJSONHandler(&want, nil)} {
			g := &Gateway{accessLog: h}
			g.writeAccessLog(start, "request", attrs)
			g.writeAccessLog(start, "stream", append(attrs, slog.Bool("other", true)))
			g.accessLog = h.WithAttrs([]slog.Attr{slog.String("node", "a")})
			g.writeAccessLog(start, "request", attrs)
		}

		if got.String() != want.String() {
			t.Errorf("got\n%swant\n%s", &got, &want)
		}
	})
}

func FuzzHeaderIsWrittenAsByNetHTTP(f *testing.F) {
	for _, text := range []string{"X-a", "", "a b", "a:", "é", " a\r\nB: c\t", "\n", "!#$%&'*+-.^_`|~"} {
		f.Add(text, text)
		f.Add("M", text)
	}

	f.Fuzz(func(t *testing.T, name, value string) {
		var got, want strings.Builder
		h := http.Header{"Z": {"1", "2"}, "A": nil, name: {value, "3"}}
		headerSpellings{}.writeHeader(&got, h)
		h.Write(&want)
		if got.String() != want.String() {
			t.Errorf("got %q, want %q", &got, &want)
		}
	})
}
