package main

import (
	"iter"

	"anabranch.example/anabranch"
)

var comparisons = map[any]string{
	"EQUAL": "==", "NOT_EQUAL": "!=", "LESS": "<", "LESS_OR_EQUAL": "<=", "GREATER": ">", "GREATER_OR_EQUAL": ">=",
}

func (o options) parts() *anabranch.AggregateOptions {
	return &anabranch.AggregateOptions{Select: o.Select, Top: o.Top}
}

func shown(aggregate anabranch.Aggregate) object {
	return object{"stream": aggregate.Stream, "value": aggregate.Value}
}

func (a *adapter) define(s step) (any, error) {
	return nil, a.client.Define(a.ctx, string(s.Args[0]), &anabranch.DefineOptions{Force: s.Options.Force})
}

func (a *adapter) operate(s step) (any, error) {
	options := &anabranch.AppendOptions{OwnRightsOnly: s.Options.OwnRightsOnly}
	_, err := a.client.Operate(a.ctx, arg[string](s, 0), arg[[]anabranch.Operation](s, 1), options)
	return nil, err
}

func (a *adapter) aggregate(s step) (any, error) {
	aggregate, err := a.client.Aggregate(a.ctx, arg[string](s, 0), s.Options.parts())
	return shown(aggregate), err
}

func (a *adapter) query(s step) (any, error) {
	var where []anabranch.Where
	for _, each := range arg[[][3]any](s, 1) {
		where = append(where, anabranch.Where{Field: each[0].(string), Is: comparisons[each[1]], Value: each[2]})
	}
	all := []object{}
	for aggregate, err := range a.client.Query(a.ctx, arg[string](s, 0), where, s.Options.parts()) {
		if err != nil {
			return nil, err
		}
		all = append(all, shown(aggregate))
	}
	return all, nil
}

func (a *adapter) watch(s step) (any, error) {
	// The watch ends with the client.
	a.nextWatch, _ = iter.Pull2(a.client.Watch(a.ctx, arg[string](s, 0), s.Options.parts()))
	return nil, nil
}

func (a *adapter) watched(step) (any, error) {
	aggregate, err, _ := a.nextWatch()
	return shown(aggregate), err
}
