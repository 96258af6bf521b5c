package grpctest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestUnary(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		conn := connect(t, over, echoMessages)
		for _, size := range []int{0, 1, scale.ForRace(3<<20, 100<<10)} { // the last exceeds a flow-control window
			request := strings.Repeat("x", size)
			reply, err := callUnary(testContext(t), conn, echoMethod, request)
			require.NoError(t, err)
			require.True(t, reply == request, "sent %d bytes, got %d", size, len(reply))
		}
	})
}

func TestMetadataAndTrailers(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		seen := make(chan metadata.MD, 1)
		conn := connect(t, over, func(stream grpc.ServerStream) error {
			md, _ := metadata.FromIncomingContext(stream.Context())
			seen <- md
			stream.SetHeader(metadata.Pairs("early", "a", "early", "b", "both", "header"))
			stream.SetTrailer(metadata.Pairs("late", "c", "late", "d", "late-bin", "\x00\xff", "both", "trailer"))
			return echoMessages(stream)
		})

		ctx := metadata.AppendToOutgoingContext(testContext(t), "asked", "1", "asked", "2", "asked-bin", "\xfe\n")
		var header, trailer metadata.MD
		_, err := callUnary(ctx, conn, echoMethod, "hello", grpc.Header(&header), grpc.Trailer(&trailer))
		require.NoError(t, err)

		request := <-seen
		require.Equal(t, []string{"1", "2"}, request["asked"])
		require.Equal(t, []string{"\xfe\n"}, request["asked-bin"])
		require.Equal(t, []string{publicHost}, request[":authority"])
		require.Equal(t, []string{"a", "b"}, header["early"])
		require.Equal(t, []string{"header"}, header["both"])
		require.NotContains(t, header, "late")
		require.Equal(t, metadata.MD{"late": {"c", "d"}, "late-bin": {"\x00\xff"}, "both": {"trailer"}}, trailer)
	})
}

// In the tests of streams each side waits until the other has its last message, so a gateway that buffers makes them
// hang.

func TestServerStream(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		received := make(chan struct{}, 1)
		conn := connect(t, over, func(stream grpc.ServerStream) error {
			prefix, err := receiveText(stream)
			if err != nil {
				return err
			}

			stream.SendHeader(metadata.Pairs("early", "yes"))
			for i := range 5 {
				if err := awaitSignal(stream.Context(), received); err != nil {
					return err
				}
				sendText(stream, fmt.Sprint(prefix, i))
			}

			return nil
		})

		stream := openStream(t, testContext(t), conn, grpc.StreamDesc{ServerStreams: true})
		require.NoError(t, sendText(stream, "n"))
		header, err := stream.Header()
		require.NoError(t, err)
		require.Equal(t, []string{"yes"}, header["early"], "the header comes before any message")

		for i := range 5 {
			received <- struct{}{}
			requireMessage(t, stream, fmt.Sprint("n", i))
		}

		requireEnd(t, stream)
	})
}

func TestClientStream(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		received := make(chan struct{}, 1)
		conn := connect(t, over, func(stream grpc.ServerStream) error {
			for all := ""; ; received <- struct{}{} {
				text, err := receiveText(stream)
				if errors.Is(err, io.EOF) {
					return sendText(stream, all)
				} else if err != nil {
					return err
				}
				all += text
			}
		})

		ctx := testContext(t)
		stream := openStream(t, ctx, conn, grpc.StreamDesc{ClientStreams: true})
		for _, text := range []string{"a", "b", "c"} {
			require.NoError(t, sendText(stream, text))
			require.NoError(t, awaitSignal(ctx, received))
		}

		require.NoError(t, stream.CloseSend())
		requireMessage(t, stream, "abc")
	})
}

func TestBidirectionalStream(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		conn := connect(t, over, func(stream grpc.ServerStream) error {
			sendText(stream, "first")
			if err := echoMessages(stream); err != nil {
				return err
			}
			stream.SetTrailer(metadata.Pairs("late", "yes"))
			return sendText(stream, "last")
		})

		stream := openStream(t, testContext(t), conn, bidirectional)
		requireMessage(t, stream, "first") // before the client has sent anything
		for i := range 20 {
			require.NoError(t, sendText(stream, fmt.Sprint(i)))
			requireMessage(t, stream, fmt.Sprint(i))
		}

		require.NoError(t, stream.CloseSend())
		requireMessage(t, stream, "last")
		requireEnd(t, stream)
		require.Equal(t, metadata.MD{"late": {"yes"}}, stream.Trailer())
	})
}

// The client never closes its side. Without a message the server's status is in its only HEADERS frame, which must also
// end the stream towards the client.
func TestErrorStatus(t *testing.T) {
	want, err := status.New(codes.FailedPrecondition, "100% später\n").WithDetails(wrapperspb.String("detail"))
	require.NoError(t, err)
	forEachTransport(t, func(t *testing.T, over transport) {
		for _, messages := range []int{0, 2} {
			conn := connect(t, over, func(stream grpc.ServerStream) error {
				for range messages {
					sendText(stream, "partial")
				}
				stream.SetTrailer(metadata.Pairs("late", "yes"))
				return want.Err()
			})

			stream := openStream(t, testContext(t), conn, bidirectional)
			for range messages {
				requireMessage(t, stream, "partial")
			}

			_, err := receiveText(stream)
			require.True(t, proto.Equal(want.Proto(), status.Convert(err).Proto()), "after %d messages: %v",
				messages, err)
			require.Equal(t, []string{"yes"}, stream.Trailer()["late"])
		}
	})
}

func TestDeadlineReachesServer(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		deadlines := make(chan time.Time, 1)
		conn := connect(t, over, func(stream grpc.ServerStream) error {
			deadline, _ := stream.Context().Deadline()
			deadlines <- deadline
			return echoMessages(stream)
		})

		want := time.Now().Add(time.Hour)
		ctx, cancel := context.WithDeadline(t.Context(), want)
		defer cancel()

		_, err := callUnary(ctx, conn, echoMethod, "")
		require.NoError(t, err)
		require.WithinDuration(t, want, <-deadlines, patience)
	})
}

func TestDeadlineExceeded(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		conn := connect(t, over, func(stream grpc.ServerStream) error {
			if text, err := receiveText(stream); err != nil || text != "hang" {
				return sendText(stream, text)
			}
			<-stream.Context().Done()
			return status.FromContextError(stream.Context().Err()).Err()
		})

		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()

		_, err := callUnary(ctx, conn, echoMethod, "hang")
		require.Equal(t, codes.DeadlineExceeded, status.Code(err), err)
		_, err = callUnary(testContext(t), conn, echoMethod, "next")
		require.NoError(t, err)
	})
}

// The cancelled call must end at the server as cancelled, never as if the client had sent all it had, and must not
// disturb a call that shares its connections.
func TestCancellation(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		ended := make(chan error, 2)
		conn := connect(t, over, func(stream grpc.ServerStream) error {
			err := echoMessages(stream)
			ended <- err
			return err
		})

		ctx, cancel := context.WithCancel(testContext(t))
		defer cancel()

		cancelled, other := openStream(t, ctx, conn, bidirectional), openStream(t, testContext(t), conn, bidirectional)
		for _, stream := range []grpc.ClientStream{cancelled, other} {
			require.NoError(t, sendText(stream, "before"))
			requireMessage(t, stream, "before")
		}

		cancel()
		err := <-ended
		require.Equal(t, codes.Canceled, status.Code(err), err)
		require.NoError(t, sendText(other, "after"))
		requireMessage(t, other, "after")
	})
}
