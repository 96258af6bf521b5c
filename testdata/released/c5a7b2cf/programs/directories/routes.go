package main

import (
	"encoding/binary"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"example.com/released/internal/check"
)

var (
	remembered = regexp.MustCompile(`"(sandboxID|envdAccessToken|watcherId|pid)":"?([^",}]+)`)
	toEnvd     = regexp.MustCompile(`^\w+ /(process\.|files|health)`)
	streaming  = regexp.MustCompile(`/(Start|Connect|WatchDir)$`)
)

// checkRoutes sends the requests of routes.txt.
func checkRoutes(service client) {
	values := map[string]string{}

	for _, line := range check.Lines("directories/routes.txt") {
		cells := strings.Split(os.Expand(line, func(name string) string { return values[name] }), "|")
		request, body := strings.TrimSpace(cells[0]), strings.TrimSpace(cells[1])
		status, text, _ := strings.Cut(strings.TrimSpace(cells[2]), " ")

		header := map[string]string{"Content-Type": "application/json"}
		switch {
		case strings.Contains(request, " /v1/"):
			header["Authorization"] = "Bearer " + service.token
		case toEnvd.MatchString(request):
			header["E2b-Sandbox-Id"] = values["sandboxID"]
			header["E2b-Sandbox-Port"] = "49983"
			header["X-Access-Token"] = values["envdAccessToken"]
		default:
			header["X-API-Key"] = service.token
		}

		switch {
		case streaming.MatchString(request): // Connect puts flags and a length before each message of a stream
			header["Content-Type"] = "application/connect+json"
			body = string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body)))) + body
		case strings.HasPrefix(request, "POST /files?"):
			header["Content-Type"] = "application/octet-stream"
		}

		response := service.sendWith(header, request, body, check.Must(strconv.Atoi(status)), text)
		for _, match := range remembered.FindAllStringSubmatch(response, -1) {
			values[match[1]] = match[2]
		}
	}
}

// sendWith is expect with headers. It reads a stream only up to the end of the JSON object that has the text.
func (c client) sendWith(header map[string]string, line, body string, status int, text string) string {
	method, path, _ := strings.Cut(line, " ")
	request := check.Must(http.NewRequest(method, c.base+path, strings.NewReader(body)))
	for name, value := range header {
		request.Header.Set(name, value)
	}

	transport := &http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true}
	response := check.Must((&http.Client{Transport: transport, Timeout: 3 * time.Minute}).Do(request))
	defer response.Body.Close()

	var got strings.Builder
	for {
		_, err := io.CopyN(&got, response.Body, 1)
		_, rest, hasText := strings.Cut(got.String(), text)

		if err != nil || response.ContentLength < 0 && strings.Contains(rest, "}") {
			check.That(line+" has its response", response.StatusCode == status && hasText, response.Status, &got, err)

			return got.String()
		}
	}
}
