package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/fcgi"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func fastCGIRoute(addr string) gateway.Route {
	return gateway.Route{Name: "php", Backends: []gateway.Backend{{Addrs: []string{addr}, FastCGI: &gateway.FastCGI{
		Index: "index.php", Params: map[string]string{"SCRIPT_FILENAME": "/www$fastcgi_script_name"},
	}}}}
}

func TestFastCGI(t *testing.T) {
	inLab(t, func(l *lab) {
		listener := must(l.net.Host("php").Listen(l.Context(), "tcp", ":9000"))
		defer listener.Close()

		go fcgi.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body := must(io.ReadAll(r.Body))
			w.Header().Set("Seen", fmt.Sprint(r.Method, " ", r.Host, r.URL.RequestURI(), " ",
				fcgi.ProcessEnv(r)["SCRIPT_FILENAME"], " ",
				len(r.Header.Get("X-Long")), r.Header.Get("X-User")))
			w.WriteHeader(http.StatusCreated)
			w.Write(body)
		}))

		l.serve(fastCGIRoute(listener.Addr().String()))
		body := strings.Repeat("0123456789", 20_000)
		r := l.send("PUT", "/a%20b/?c", body, "X-Long: "+strings.Repeat("x", 300), "X_User: forged")
		expect(l, "status and body", r.StatusCode == http.StatusCreated && r.text == body, true)
		expectHeaders(l, r.Header, "Seen: PUT shop.test/a%20b/?c /www/a b/index.php 300", "Status: ")
		expect(l, "HEAD", l.send("HEAD", "/", "").verdict(), "201")
		response := must(l.client.Post("http://shop.test/", "text/plain", io.MultiReader(strings.NewReader("x"))))
		response.Body.Close()
		expect(l, "without a length", response.StatusCode, http.StatusLengthRequired)
	})
}

// askResponder returns what a client makes of a responder's bytes.
func askResponder(t *testing.T, output string) (verdict string) {
	inLab(t, func(l *lab) {
		listener := must(l.net.Host("php").Listen(l.Context(), "tcp", ":9000"))
		defer listener.Close()

		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				conn.Read(make([]byte, 4096))
				io.WriteString(conn, output)
				conn.Close()
			}
		}()

		l.serve(fastCGIRoute(listener.Addr().String()))
		verdict = "broken"
		if response, err := l.client.Get("http://shop.test/"); err == nil {
			defer response.Body.Close()
			if text, err := io.ReadAll(response.Body); err == nil {
				verdict = reply{response, string(text)}.verdict()
			}
		}
	})

	return verdict
}

// record has three bytes of padding.
func record(kind byte, content string) string {
	return string([]byte{1, kind, 0, 1, 0, byte(len(content)), 3, 0}) + content + "pad"
}

var endRecord = record(3, strings.Repeat("\x00", 8))

func TestFastCGIResponses(t *testing.T) {
	for output, want := range map[string]string{
		record(6, "A: b\r\n") + record(7, "a warning") + record(6, "\r\nhello") + record(6, "") + endRecord: "hello",

		record(6, "Location: /a\n\n") + endRecord: "302",
		record(6, "Status: 101\n\n") + endRecord:  "502",
		record(6, "A: b\n\nhalf"):                 "broken",
		"HTTP/1.1 200 OK\r\n\r\n":                 "502",
	} {
		expect(t, output, askResponder(t, output), want)
	}
}

func FuzzFastCGIResponse(f *testing.F) {
	f.Add(record(6, "Status: 404 Not Found\n\na") + endRecord)
	f.Fuzz(func(t *testing.T, output string) {
		if askResponder(t, output) == "500" && !strings.Contains(output, "5") {
			t.Error("a panic")
		}
	})
}
