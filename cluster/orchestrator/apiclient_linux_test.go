package orchestrator_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// apiClient calls the API of a machine, from that machine.
type apiClient struct {
	http.Client
	m     *machine
	token string
}

func newAPIClient(m *machine) *apiClient {
	transport := &http.Transport{
		DialContext:         m.Net.DialContext,
		TLSClientConfig:     &tls.Config{InsecureSkipVerify: true}, //nolint:gosec // on the machine's loopback
		MaxIdleConnsPerHost: 32,
	}
	m.t.Cleanup(transport.CloseIdleConnections)

	return &apiClient{http.Client{Transport: transport}, m, m.succeeds("orchestrator token login", "")}
}

// call reads the answer to its end.
func (c *apiClient) call(method, path, body string) error {
	request := must(http.NewRequestWithContext(c.m.t.Context(), method, "https://127.0.0.1:6443"+path,
		strings.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+c.token)
	request.Header.Set("Content-Type", "application/json")

	response, err := c.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode >= http.StatusMultipleChoices {
		said, _ := io.ReadAll(response.Body)
		return fmt.Errorf("%s %s: %s", method, path, said)
	}

	_, err = io.Copy(io.Discard, response.Body)
	return err
}
