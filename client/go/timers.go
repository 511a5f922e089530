package anabranch

import (
	"maps"
	"strconv"
	"time"
)

// ScheduleAfter returns the request to append the event after a delay. Pass it to [Client.Append].
//
// The stream needs a home. timer is the id for [CancelTimer], and a stream can use each id only once.
func (e NewEvent) ScheduleAfter(timer string, delay time.Duration) NewEvent {
	return e.schedule(timer, "$after", strconv.FormatUint(millis(delay), 10))
}

// ScheduleAt does as [NewEvent.ScheduleAfter], for a time. If that time has passed, the timer fires at once.
func (e NewEvent) ScheduleAt(timer string, at time.Time) NewEvent {
	roundedUp := at.Add(time.Millisecond - 1).UnixMilli()
	return e.schedule(timer, "$at", strconv.FormatInt(max(roundedUp, 0), 10))
}

func (e NewEvent) schedule(timer, dueKey, due string) NewEvent {
	metadata := map[string]string{}
	maps.Copy(metadata, e.Metadata)
	metadata["$timer"], metadata["$type"], metadata[dueKey] = timer, e.Type, due
	e.Type, e.Metadata = "", metadata
	return e
}

// CancelTimer returns the cancellation of a timer. Pass it to [Client.Append].
// If the timer does not wait, the append is refused, and [RefusedError.TimerState] says why.
func CancelTimer(stream, timer string) NewEvent {
	return NewEvent{Stream: stream, Metadata: map[string]string{"$timer": timer, "$cancel": ""}}
}

// CancelTimerIfWaiting does as [CancelTimer], but the append also succeeds if the timer has ended or is unknown.
func CancelTimerIfWaiting(stream, timer string) NewEvent {
	if timer == "*" {
		return NewEvent{problem: invalid(`"*" is not the id of a timer; use CancelTimers to cancel all timers of %s`, stream)}
	}
	return NewEvent{Stream: stream, Metadata: map[string]string{"$timer": "*", "$cancel": timer}}
}

// CancelTimers returns the cancellation of all timers of a stream that wait. Those that the same append schedules stay.
func CancelTimers(stream string) NewEvent {
	return NewEvent{Stream: stream, Metadata: map[string]string{"$timer": "*", "$cancel": "*"}}
}
