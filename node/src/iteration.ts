/** Loops over events that may never come. */

/**
 * Makes `return` and `throw` call `stop` first, which must end the generator's wait. A generator queues both behind a
 * pending `next`, so a stream that reads a quiet watch could not be destroyed.
 */
export function stoppable<T>(
  generator: AsyncGenerator<T, void, undefined>,
  stop: () => void,
): AsyncGenerator<T, void, undefined> {
  for (const name of ["return", "throw"] as const) {
    const end = generator[name].bind(generator);
    generator[name] = (value: undefined): Promise<IteratorResult<T, void>> => {
      stop();
      return end(value);
    };
  }
  return generator;
}
