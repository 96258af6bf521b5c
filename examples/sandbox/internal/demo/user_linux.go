package demo

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

// user has only a key and the HTTP API.
type user struct {
	*story
	name, key string
}

// fetch returns the body of an answer that must have a certain status.
func (u user) fetch(ctx context.Context, status int, method, url, body string) string {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	u.check(err)
	if u.err != nil {
		return ""
	}
	request.Header.Set("Authorization", "Bearer "+u.key)

	response, err := u.client.Do(request)
	if err != nil {
		u.check(err)
		return ""
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	u.check(err)
	if response.StatusCode != status {
		u.check(fmt.Errorf("%s %s: got %s, %.1000s; want %d", method, url, response.Status, answer, status))
	}

	return string(answer)
}

// expect sends a request such as "GET pools" to the API.
func (u user) expect(ctx context.Context, status int, request, body string) string {
	method, path, _ := strings.Cut(request, " ")
	return u.fetch(ctx, status, method, "https://"+apiHost+":8443/v1/"+path, body)
}

func (u user) call(ctx context.Context, request, body string) string {
	return u.expect(ctx, http.StatusOK, request, body)
}

// show is call, and prints the request and the answer.
func (u user) show(ctx context.Context, request, body string) string {
	if u.err == nil {
		fmt.Fprintf(u.Out, "%s> %s %s\n", u.name, request, body)
	}

	answer := u.call(ctx, request, body)
	for line := range strings.Lines(answer) {
		fmt.Fprintln(u.Out, "   ", strings.TrimSpace(line))
	}

	return answer
}

func (u user) decode(answer string, v any) { u.check(json.Unmarshal([]byte(answer), v)) }

func (u user) create(ctx context.Context, name, spec string) (status api.Status) {
	u.decode(u.show(ctx, "PUT sandboxes/"+name, spec), &status)
	return status
}

func (u user) status(ctx context.Context, name string) (status api.Status) {
	u.decode(u.call(ctx, "GET sandboxes/"+name, ""), &status)
	return status
}

// shell returns the body of a request that runs a script in ASCII.
func shell(script string) string { return fmt.Sprintf(`{"args": ["sh", "-ec", %q]}`, script) }

// try runs a script that may fail.
func (u user) try(ctx context.Context, sandbox, script string) (result api.Result) {
	u.decode(u.call(ctx, "POST sandboxes/"+sandbox+"/run", shell(script)), &result)
	return result
}

// run returns the output of a script that must succeed.
func (u user) run(ctx context.Context, sandbox, script string) string {
	result := u.try(ctx, sandbox, script)
	if result.Code != 0 {
		u.check(fmt.Errorf("in sandbox %s, %q has failed: %+v", sandbox, script, result))
	}
	return strings.TrimSpace(result.Stdout)
}
