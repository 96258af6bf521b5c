// Command envtest starts etcd and kube-apiserver in $BIN with all flags and variables of the release, and stores an
// object. Both programs refuse a flag that they do not know. It also checks that kubectl hands over.
package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"example.com/released/internal/certificate"
	"example.com/released/internal/check"
)

func main() {
	runtime.LockOSThread() // the servers end with the thread that has started them

	dir := check.Must(os.MkdirTemp("", "envtest"))
	defer os.RemoveAll(dir)
	check.Nil(os.Chdir(dir))

	checkServers()

	check.That("--version works", command("kube-apiserver", "--version").Run() == nil)
	check.That("--help works", command("kube-apiserver", "--help").Run() == nil)

	writeFile("kubectl", "#!/bin/sh\necho real \"$@\"")
	kubectl := command("kubectl", "get", "pods")
	kubectl.Env = []string{"PATH=" + dir}
	said := string(check.Must(kubectl.Output()))
	check.That("kubectl hands over", said == "real get pods\n", said)
}

func checkServers() {
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: certificate.Write("127.0.0.1")}}
	client := &http.Client{Transport: transport, Timeout: time.Minute}
	writeFile("tokens.csv", "word,ann,1,system:masters\n")
	writeFile("policy.yaml", "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n")

	etcdURL := "http://127.0.0.1:" + freePort()
	stopEtcd := start("etcd", "--listen-client-urls="+etcdURL)
	defer stopEtcd()
	awaitStatus(client, http.MethodGet, etcdURL+"/health", "", http.StatusOK)

	port := freePort()
	stopAPI := start("kube-apiserver", "--etcd-servers="+etcdURL, "--secure-port="+port)
	defer stopAPI()

	const object = `{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "one"}}`
	list := "https://127.0.0.1:" + port + "/api/v1/namespaces/default/configmaps"
	awaitStatus(client, http.MethodPost, list, object, http.StatusCreated)
	awaitStatus(client, http.MethodGet, list+"/one", "", http.StatusOK)
}

// start adds the flags in the program's file.
func start(program string, flags ...string) (stop func()) {
	cmd := command(program, append(flags, check.Lines("envtest/"+program+".txt")...)...)
	cmd.Env = []string{"APITEST_CONTROLLERS=GarbageCollection,Namespaces,Sets,Pods", "APITEST_IGNORE_FLAGS=no-such-flag"}
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	check.Nil(cmd.Start())

	ended := make(chan struct{})
	go func() {
		if err := cmd.Wait(); err != nil {
			log.Fatalf("%s: %v", program, err)
		}
		close(ended)
	}()

	return func() {
		check.Nil(cmd.Process.Signal(syscall.SIGTERM))
		<-ended
	}
}

func command(program string, args ...string) *exec.Cmd {
	return exec.Command(os.Getenv("BIN")+"/"+program, args...)
}

func awaitStatus(client *http.Client, method, url, body string, want int) {
	check.Eventually(fmt.Sprint(method, " ", url, " has the status ", want), func() error {
		request := check.Must(http.NewRequest(method, url, strings.NewReader(body)))
		request.Header.Set("Authorization", "Bearer word")
		request.Header.Set("Content-Type", "application/json")

		response, err := client.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()

		if response.StatusCode != want {
			return errors.New(response.Status)
		}

		return nil
	})
}

func freePort() string {
	listener := check.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()

	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
}

func writeFile(name, text string) {
	check.Nil(os.WriteFile(name, []byte(text), 0o700))
}
