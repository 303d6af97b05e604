package main

// The event loop.  It serves all connections in one thread, without further goroutines.
//
// Go's own network poller wakes and parks a goroutine for each response, and a monitor thread wakes up whenever a
// system call takes longer than 20 µs.  With one call in flight, this costs more than everything else.  So this
// loop uses epoll directly, through raw system calls, which the monitor thread doesn't watch.

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"
)

const (
	maxEvents = 256
	longWait  = 100 * time.Millisecond // the longest wait before the deadline is checked again
)

type eventLoop struct {
	epoll    int
	handlers map[int32]func(events uint32)
	events   [maxEvents]syscall.EpollEvent
	tick     func() // called at each interval, unless nil
	interval int64
	nextTick int64
	deadline int64
}

func newEventLoop(timeout time.Duration) *eventLoop {
	epoll, err := syscall.EpollCreate1(syscall.EPOLL_CLOEXEC)
	if err != nil {
		fail(err)
	}
	return &eventLoop{
		epoll: epoll, handlers: map[int32]func(uint32){}, deadline: now() + int64(timeout),
	}
}

// add registers a handler, which is called whenever the file descriptor is readable.
func (l *eventLoop) add(fd int, handler func(events uint32)) error {
	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(fd)}
	if err := syscall.EpollCtl(l.epoll, syscall.EPOLL_CTL_ADD, fd, &event); err != nil {
		return err
	}
	l.handlers[int32(fd)] = handler
	return nil
}

// wantWrite sets whether the handler is also called when the file descriptor is writable.
func (l *eventLoop) wantWrite(fd int, wanted bool) {
	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(fd)}
	if wanted {
		event.Events |= syscall.EPOLLOUT
	}
	if err := syscall.EpollCtl(l.epoll, syscall.EPOLL_CTL_MOD, fd, &event); err != nil {
		fail(err)
	}
}

func (l *eventLoop) remove(fd int) {
	delete(l.handlers, int32(fd))
	syscall.EpollCtl(l.epoll, syscall.EPOLL_CTL_DEL, fd, nil)
}

// every calls f at an interval.  It replaces the previous function; nil removes it.
func (l *eventLoop) every(interval time.Duration, f func()) {
	l.tick, l.interval, l.nextTick = f, int64(interval), now()
}

// until runs the loop until a condition holds.  If that takes too long, it exits the process.
func (l *eventLoop) until(holds func() bool) {
	for !holds() {
		l.turn()
	}
}

// sleep runs the loop for some time.
func (l *eventLoop) sleep(duration time.Duration) {
	end := now() + int64(duration)
	l.until(func() bool { return now() >= end })
}

func (l *eventLoop) turn() {
	wait := longWait.Milliseconds()
	if l.tick != nil {
		wait = min(wait, max(0, (l.nextTick-now()+999_999)/1_000_000))
	}
	count, _, number := syscall.RawSyscall6(
		syscall.SYS_EPOLL_PWAIT, uintptr(l.epoll), uintptr(unsafe.Pointer(&l.events[0])), maxEvents, uintptr(wait), 0, 0,
	)
	if number != 0 {
		if number != syscall.EINTR {
			fail(fmt.Errorf("epoll: %w", number))
		}
		count = 0
	}
	for _, event := range l.events[:count] {
		if handler := l.handlers[event.Fd]; handler != nil {
			handler(event.Events)
		}
	}
	at := now()
	if l.tick != nil && at >= l.nextTick {
		// Missed ticks are not repeated.  One call is made at once, and the interval starts again.
		l.nextTick = max(l.nextTick+l.interval, at)
		l.tick()
	}
	if at > l.deadline {
		fail(errors.New("the run took longer than -timeout"))
	}
}

// waitForEnd runs the loop until standard input is closed.
func (l *eventLoop) waitForEnd() {
	ended := false
	var room [256]byte
	err := l.add(int(os.Stdin.Fd()), func(uint32) {
		count, err := os.Stdin.Read(room[:])
		ended = count == 0 || err != nil
	})
	if err != nil {
		return // standard input is a file, which epoll doesn't support
	}
	l.until(func() bool { return ended })
}

// read and write make one system call each.  The sockets are non-blocking.

func read(fd int, into []byte) (int, error) {
	return rawResult(syscall.RawSyscall(syscall.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(&into[0])), uintptr(len(into))))
}

func write(fd int, data []byte) (int, error) {
	return rawResult(syscall.RawSyscall(syscall.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(&data[0])), uintptr(len(data))))
}

func rawResult(count, _ uintptr, number syscall.Errno) (int, error) {
	if number == syscall.EAGAIN || number == syscall.EINTR {
		return 0, nil
	}
	if number != 0 {
		return 0, number
	}
	if count == 0 {
		return 0, errors.New("the server closed the connection")
	}
	return int(count), nil
}
