package anabranch.client;

import anabranch.v1.Condition.Comparison;

/**
 * Condition of {@link Client#query}.
 *
 * @param field a field, or a key such as {@code points[ada]}
 * @param comparison relation of the field to the value
 * @param json value to compare with, as JSON
 */
public record Where(String field, Comparison comparison, String json) {}
