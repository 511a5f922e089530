package anabranch

import (
	"context"
	"math"
	"time"
)

// sleep waits for a time, and returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// hasEnded reports whether ctx has ended. gRPC can notice a deadline a moment before the context does.
func hasEnded(ctx context.Context) bool {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		<-ctx.Done()
	}
	return ctx.Err() != nil
}

// millis returns a time in milliseconds, rounded up. A negative time gives 0.
func millis(d time.Duration) uint64 {
	const unit = uint64(time.Millisecond)
	return (uint64(max(d, 0)) + unit - 1) / unit
}

func millis32(d time.Duration) uint32 {
	return uint32(min(millis(d), math.MaxUint32))
}
