package gateway_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestShutdownAnswersTheFirstRequestOfAnAcceptedConnection(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "a", Backends: to(l.startBackend("a", echoRequestBody))})
		late, silent, result := l.dialWire("80"), l.dialWire("80"), make(chan error)
		l.settledStats()
		go func() { result <- l.gateway.Shutdown(l.Context()) }()
		time.Sleep(time.Second)
		got := late.say("GET / HTTP/1.1\r\nHost: a\r\n\r\n").hearReply()
		expect(l, "status and close", fmt.Sprint(got.StatusCode, got.Close), "200 true")
		expect(l, "error", <-result, nil)
		_, err := silent.Read(make([]byte, 1))
		expect(l, "the silent connection is closed", err != nil, true)
	})
}
