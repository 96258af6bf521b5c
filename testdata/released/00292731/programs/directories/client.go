package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"time"

	"example.com/released/internal/check"
)

const (
	apiURL   = "https://" + serverAddr + ":6443"
	shopPath = "/api/v1/namespaces/shop"
)

// client sends requests to one address, with one identity.
type client struct {
	base  string
	host  string // default: that of base
	token string
	tls   *tls.Config
}

func plainClient(hostPort string) client {
	return client{base: "http://" + hostPort}
}

// clientOf returns a client of Kubernetes' API that has the CA and the certificate of a kubeconfig.
func clientOf(kubeconfig string) client {
	member := func(name string) []byte {
		match := regexp.MustCompile(name + `"?: *"?([A-Za-z0-9+/=]+)`).FindStringSubmatch(kubeconfig)
		if match == nil {
			check.Nil(fmt.Errorf("the kubeconfig lacks %s", name))
		}

		return check.Must(base64.StdEncoding.DecodeString(match[1]))
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(member("certificate-authority-data"))
	certificate := check.Must(tls.X509KeyPair(member("client-certificate-data"), member("client-key-data")))

	return client{base: apiURL, tls: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}}}
}

func (c client) send(method, path, body string) (status int, answer string, err error) {
	request := check.Must(http.NewRequest(method, c.base+path, strings.NewReader(body)))
	request.Host = c.host
	request.Header.Set("Content-Type", "application/json")

	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}

	transport := &http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true}
	response, err := (&http.Client{Transport: transport, Timeout: 3 * time.Minute}).Do(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()

	data, err := io.ReadAll(response.Body)

	return response.StatusCode, string(data), err
}

// get returns the body of an answer with the status 200.
func (c client) get(path string) (string, error) {
	status, answer, err := c.send(http.MethodGet, path, "")
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("GET %s: status %d: %s", path, status, answer)
	}

	return answer, err
}

func (c client) getJSON(path string, into any) error {
	answer, err := c.get(path)
	if err != nil {
		return err
	}

	return json.Unmarshal([]byte(answer), into)
}

// awaitText waits until the answer to a GET contains a text, and returns the answer.
func (c client) awaitText(claim, path, want string) (answer string) {
	check.Eventually(claim, func() (err error) {
		answer, err = c.get(path)
		if err == nil && !strings.Contains(answer, want) {
			err = fmt.Errorf("GET %s: %q lacks %q", path, answer, want)
		}

		return err
	})

	return answer
}

// awaitStatus waits until a request is answered with a status.
func (c client) awaitStatus(claim, method, path, body string, want int) {
	check.Eventually(claim, func() error {
		status, answer, err := c.send(method, path, body)
		if err == nil && status != want {
			err = fmt.Errorf("%s %s: status %d, want %d: %s", method, path, status, want, answer)
		}

		return err
	})
}

// expect sends a request such as "GET /path" once. The answer must have this status, and contain the texts.
func (c client) expect(request, body string, want int, texts ...string) string {
	method, path, _ := strings.Cut(request, " ")
	status, answer, err := c.send(method, path, body)
	check.That(fmt.Sprint(request, " has the status ", want), err == nil && status == want, status, answer, err)

	for _, text := range texts {
		check.That("its answer has "+text, strings.Contains(answer, text), answer)
	}

	return answer
}

// fileOfPod returns the path at which the API serves a file of a pod's container.
func fileOfPod(pod, file string) string {
	return shopPath + "/pods/" + pod + ":8080/proxy" + file
}
