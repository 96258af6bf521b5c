package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
)

const (
	corePath = "/api/v1/namespaces/default/"

	// requestTimeout ends one attempt. A machine that is off never answers.
	requestTimeout = 20 * time.Second
)

// client calls the API and the gateways from outside the cluster.
type client struct{ http http.Client }

// newClient takes a kubeconfig as the orchestrator prints it.
func newClient(outside *netns.NS, kubeconfig string) (*client, error) {
	var config struct {
		Clusters []struct {
			Cluster struct {
				CA []byte `json:"certificate-authority-data"`
			}
		}
		Users []struct {
			User struct {
				Certificate []byte `json:"client-certificate-data"`
				Key         []byte `json:"client-key-data"`
			}
		}
	}
	if err := json.Unmarshal([]byte(kubeconfig), &config); err != nil {
		return nil, fmt.Errorf("reading the kubeconfig: %w", err)
	}

	user := config.Users[0].User
	certificate, err := tls.X509KeyPair(user.Certificate, user.Key)
	if err != nil {
		return nil, fmt.Errorf("reading the kubeconfig: %w", err)
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(config.Clusters[0].Cluster.CA)

	transport := &http.Transport{
		DialContext:     outside.DialContext,
		TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}},
		IdleConnTimeout: 5 * time.Second,
	}
	return &client{http.Client{Transport: transport, Timeout: requestTimeout}}, nil
}

// statusError is an answer that reports no success.
type statusError struct {
	code int
	body string
}

func (e *statusError) Error() string { return fmt.Sprintf("status %d: %.300s", e.code, e.body) }

// ignoreStatus returns nil in place of an answer with that code.
func ignoreStatus(code int, err error) error {
	if refusal, ok := errors.AsType[*statusError](err); ok && refusal.code == code {
		return nil
	}
	return err
}

// callAPI sends YAML, or with the method PATCH a merge patch.
func (c *client) callAPI(ctx context.Context, server netip.Addr, method, path, body string) (string, error) {
	url := fmt.Sprintf("https://%s:6443%s", server, path)
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}

	request.Header.Set("Content-Type", "application/yaml")
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}

	return c.send(request)
}

// callPod sends a request through a server's gateway.
func (c *client) callPod(ctx context.Context, server netip.Addr, method, pod, path string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+server.String()+path, nil)
	if err != nil {
		return "", err
	}

	request.Host = pod + ".example.com"
	return c.send(request)
}

func (c *client) send(request *http.Request) (string, error) {
	response, err := c.http.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		err = &statusError{response.StatusCode, string(body)}
	}
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", request.Method, request.URL, err)
	}

	return string(body), nil
}

// object has the fields that the soak reads, of all kinds.
type object struct {
	Metadata struct{ Name, UID, DeletionTimestamp string }
	Data     map[string]string
	Spec     struct {
		NodeName      string
		Unschedulable bool
	}
	Status struct {
		Phase, Message string
		Conditions     []struct{ Type, Status string }
	}
}

func (o object) isReady() bool {
	for _, condition := range o.Status.Conditions {
		if condition.Type == "Ready" {
			return condition.Status == "True" && o.Metadata.DeletionTimestamp == ""
		}
	}
	return false
}

// list returns the objects of a collection by their names.
func (c *client) list(ctx context.Context, server netip.Addr, path string) (map[string]object, error) {
	text, err := c.callAPI(ctx, server, http.MethodGet, path, "")
	if err != nil {
		return nil, err
	}

	var list struct{ Items []object }
	if err := json.Unmarshal([]byte(text), &list); err != nil {
		return nil, fmt.Errorf("decoding %s: %w", path, err)
	}

	objects := map[string]object{}
	for _, item := range list.Items {
		objects[item.Metadata.Name] = item
	}

	return objects, nil
}
