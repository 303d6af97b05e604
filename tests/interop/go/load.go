package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// order is one line of standard input. ../test_load.py describes the commands.
type order struct {
	Do, Path string
	Request  []byte
	Count    int
	Seconds  float64
}

// makeLoad executes the commands on clientv3's connection.
func makeLoad(connection *grpc.ClientConn) {
	var running sync.WaitGroup
	var lock sync.Mutex
	codes := map[int]int{}
	all, cancelAll := context.WithCancel(context.Background())
	for input := json.NewDecoder(bufio.NewReader(os.Stdin)); ; {
		var next order
		if input.Decode(&next) != nil {
			cancelAll()
			return
		}
		switch next.Do {
		case "cancel":
			cancelAll()
			all, cancelAll = context.WithCancel(context.Background())
		case "wait":
			running.Wait()
			json.NewEncoder(os.Stdout).Encode(codes)
			clear(codes)
			continue
		default:
			request := &emptypb.Empty{} // which keeps unknown fields, and so stands for any message
			proto.Unmarshal(next.Request, request)
			for range next.Count {
				ctx, cancel := context.WithTimeout(all, time.Duration(next.Seconds*float64(time.Second)))
				running.Go(func() {
					defer cancel()
					code := status.Code(makeCall(ctx, cancel, connection, next, request))
					lock.Lock()
					defer lock.Unlock()
					codes[int(code)]++
				})
			}
		}
		fmt.Println("{}")
	}
}

func makeCall(ctx context.Context, cancel func(), connection *grpc.ClientConn, next order, request proto.Message) error {
	if next.Do == "call" {
		return connection.Invoke(ctx, next.Path, request, &emptypb.Empty{}, grpc.MaxCallRecvMsgSize(1<<30))
	}
	stream, err := connection.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, next.Path)
	if err != nil {
		return err
	}
	if next.Do == "abandon" {
		cancel()
	}
	for err == nil {
		stream.SendMsg(request) // RecvMsg reports its error
		err = stream.RecvMsg(&emptypb.Empty{})
		for err == nil && next.Do == "listen" {
			err = stream.RecvMsg(&emptypb.Empty{})
		}
	}
	return err
}
