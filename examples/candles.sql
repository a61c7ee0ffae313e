-- The DuckDB view `best_candles`: one candle for each pair, interval and time, from the origin that the API chooses.
--
-- Define the views `candles`, `candles_by_interval` and `external_candles` first, each like this:
--   CREATE VIEW candles AS FROM delta_scan('/var/lib/cryptorun/worker/cold-global/candles');

CREATE OR REPLACE VIEW stored_candles AS
SELECT *, 'trades' AS origin
FROM (SELECT *, '1m' AS interval FROM candles UNION ALL BY NAME FROM candles_by_interval)
QUALIFY revision = max(revision) OVER (PARTITION BY venue, symbol, interval, time)
UNION ALL BY NAME
SELECT *, origin = 'venue' AS complete FROM external_candles;

-- Complete trades come first, and the venue's candle second. Of the rest, the one with the most volume lacks the least.
-- The macro returns the text of a query, because DuckDB does not nest a table macro within itself.
CREATE OR REPLACE MACRO best_of(name, minutes, shorter) AS format($$
SELECT venue, symbol, '{0}' AS interval, time, open, high, low, close, volume, origin
FROM (
    FROM stored_candles WHERE interval = '{0}'
    UNION ALL BY NAME
    SELECT venue, symbol, to_timestamp(epoch(time)::BIGINT // (60 * {1}) * 60 * {1}) AS time,
        arg_min(open, time) AS open, max(high) AS high, min(low) AS low, arg_max(close, time) AS close,
        sum(volume) AS volume, arg_max(origin, list_position(['trades', 'venue', 'file'], origin)) AS origin,
        false AS complete, true AS is_sum
    FROM {2} GROUP BY 1, 2, 3
)
QUALIFY 1 = row_number() OVER (
    PARTITION BY venue, symbol, time
    ORDER BY complete DESC, if(complete, 0, volume) DESC, is_sum NULLS LAST,
        list_position(['trades', 'venue', 'file'], origin)
)$$, name, minutes, shorter);

CREATE OR REPLACE VIEW no_candles AS FROM stored_candles WHERE false;
CREATE OR REPLACE VIEW best_1m AS FROM query(best_of('1m', 1, 'no_candles'));
CREATE OR REPLACE VIEW best_5m AS FROM query(best_of('5m', 5, 'best_1m'));
CREATE OR REPLACE VIEW best_15m AS FROM query(best_of('15m', 15, 'best_5m'));
CREATE OR REPLACE VIEW best_30m AS FROM query(best_of('30m', 30, 'best_15m'));
CREATE OR REPLACE VIEW best_1h AS FROM query(best_of('1h', 60, 'best_30m'));
CREATE OR REPLACE VIEW best_4h AS FROM query(best_of('4h', 240, 'best_1h'));
CREATE OR REPLACE VIEW best_12h AS FROM query(best_of('12h', 720, 'best_4h'));
CREATE OR REPLACE VIEW best_1d AS FROM query(best_of('1d', 1440, 'best_12h'));

CREATE OR REPLACE VIEW best_candles AS
FROM best_1m UNION ALL FROM best_5m UNION ALL FROM best_15m UNION ALL FROM best_30m
UNION ALL FROM best_1h UNION ALL FROM best_4h UNION ALL FROM best_12h UNION ALL FROM best_1d;
