"""Reads every region's tables with other people's tools, version by version, while they are written, copied, merged
and cleaned up. Then compares trades with the venue's own list, quotes with the trades of their second, and longer
candles with the minutes that they are made of.

    . DEMO/demo.env; python3 chaos/e2e/readers.py PROGRAM SECONDS

Needs deltalake, polars, pandas with pyarrow, and duckdb. Reads for SECONDS, and on until every busy table has been
merged, checkpointed and cleaned up. Exits 1 where anything differs, or if that takes three times as long. Then it waits
for the first candle of five minutes.
"""

import json
import pathlib
import subprocess
import sys
import time
import urllib.request
from decimal import Decimal

import deltalake
import duckdb
import pandas
import polars

# What names a row of each table, and a number to sum.
TABLES = {
    "trades": (["venue", "symbol", "id"], "price"),
    "quotes": (["venue", "symbol", "time"], "bid"),
    "candles": (["venue", "symbol", "time", "revision"], "close"),
    "candles_by_interval": (["venue", "symbol", "interval", "time", "revision"], "close"),
}
# Those that have something new all the time.
BUSY = ["trades", "quotes"]
CANDLE = ["open", "high", "low", "close", "volume", "quote_volume", "trades"]


def main(program, seconds):
    def ask(*words):
        said = subprocess.run([program, *words, "-o", "json"], capture_output=True, text=True)
        return json.loads(said.stdout)

    def until(wanted):
        """Each region's folders by table, once all regions have these."""
        while True:
            folders = {}
            for found in ask("cold", "ls"):
                if found["files"] > 0:
                    folders.setdefault(found["region"], {})[found["table"]] = found["folder"]
            if len(folders) == 3 and all(set(wanted) <= set(tables) for tables in folders.values()):
                return folders
            time.sleep(1)  # A new cluster's first version comes with its first trades.

    folders = until(BUSY)
    wrong, reads, seen, newest, kept_until, reread = [], 0, {}, {}, {}, set()

    def look(region, table, folder):
        version, until_s, sums = read(folder, *TABLES[table])
        name, before = f"{table} version {version}", newest.get((region, table))
        if len(set(sums.values())) != 1:
            wrong.append(f"{name} in {region}: {sums}")
        if seen.setdefault((table, version), sums) != sums:
            wrong.append(f"{name} is {sums} in {region}, elsewhere {seen[table, version]}")
        if before is not None:
            if version < before:
                wrong.append(f"{region} went back to {name}")
            # A reader may also ask for what it read before, whatever was merged since.
            try:
                rows = polars.read_delta(folder, version=before).height
            except (FileNotFoundError, deltalake.exceptions.DeltaError):
                # The demo keeps versions for seconds, and a round of reads can take longer.
                if time.time() < kept_until[region, table]:
                    raise
            else:
                reread.add((table, before))
                if rows != seen[table, before]["polars"][0]:
                    wrong.append(f"{table} version {before} has {rows} rows in {region} now, and had {seen[table, before]}")
        newest[region, table], kept_until[region, table] = version, until_s

    def lacks_upkeep(folder):
        replaced, there, checkpoint = upkeep(folder)
        return there == replaced or checkpoint is None

    busy = [tables[table] for tables in folders.values() for table in BUSY]
    begun = time.monotonic()
    # Quotes are committed less often than trades, so their first files are cleaned up later.
    while time.monotonic() - begun < seconds * (3 if any(map(lacks_upkeep, busy)) else 1):
        for region, tables in until(BUSY).items():
            for table, folder in tables.items():
                look(region, table, folder)
                reads += 1
    print(f"{reads} reads of {len(seen)} versions in {len(folders)} regions; {len(reread)} were read again later")
    for region, tables in folders.items():
        for table in BUSY:
            replaced, there, checkpoint = upkeep(tables[table])
            print(f"{region}: {replaced} files of {table} were merged, {there} are still there, checkpoint {checkpoint}")
            if lacks_upkeep(tables[table]):
                wrong.append(f"{region} does not merge, clean up or write checkpoints of {table}")

    venue = next(it for it in ask("lab", "status")["processes"] if it["role"] == "venue")
    here = next(iter(folders.values()))
    trades = polars.read_delta(here["trades"])
    for (name, symbol), rows in sorted(trades.group_by("venue", "symbol")):
        rows = rows.sort("id")
        ours = [tuple(map(text, row)) for row in rows.select("id", "price", "quantity").iter_rows()]
        theirs = listed(venue["addresses"]["control"], name, symbol, rows["time"][0], rows["time"][-1])
        # Trades of one order share a time, and the table may begin or end among them.
        theirs = [row for row in theirs if int(ours[0][0]) <= int(row[0]) <= int(ours[-1][0])]
        if ours != theirs:
            wrong.append(f"{name} {symbol}: {len(ours)} trades, {len(theirs)} in the venue's list")
    print(f"{trades.height} trades compared with the venues' lists")
    wrong += quoted(polars.read_delta(here["quotes"]), trades)

    folders = until(TABLES)
    for region, tables in folders.items():
        look(region, "candles_by_interval", tables["candles_by_interval"])
        wrong += summed(region, tables["candles"], tables["candles_by_interval"])
    for table, folder in folders[region].items():
        known = deltalake.DeltaTable(folder)
        bare = [field.name for field in known.schema().fields if not field.metadata.get("comment")]
        if bare or not known.metadata().description:
            wrong.append(f"{table} does not say what it is, nor {bare}")
    print("".join(f"{line}\n" for line in wrong), end="")
    return 1 if wrong or not reread else 0


def read(folder, names, number):
    """The newest version, the time until which it must stay readable, and rows, what is named and sums as each tool sees them."""
    table = deltalake.DeltaTable(folder)
    version, files = table.version(), table.file_uris()
    keep_s = int(table.metadata().configuration["delta.deletedFileRetentionDuration"].split()[1])
    with pathlib.Path(folder, "_delta_log", f"{version:020}.json").open() as entry:
        made_s = json.loads(entry.readline())["commitInfo"]["timestamp"] / 1000
    by_polars = polars.read_delta(folder, version=version)
    by_pandas = pandas.concat([pandas.read_parquet(file) for file in files])
    query = f"SELECT count(*), count(DISTINCT ({', '.join(names)})), sum({number}) FROM read_parquet($1)"
    by_duckdb = duckdb.execute(query, [files]).fetchone()
    # `venue` has no statistics, which must not make deltalake skip files.
    filtered = table.to_pyarrow_table(columns=["venue"], filters=[("venue", "!=", "")])
    assert filtered.num_rows == by_duckdb[0], f"a filter leaves {filtered.num_rows} of {by_duckdb[0]} rows of {folder}"
    return version, made_s + keep_s, {
        "polars": (by_polars.height, by_polars.select(names).n_unique(), text(by_polars[number].sum())),
        "pandas": (len(by_pandas), len(by_pandas[names].drop_duplicates()), text(by_pandas[number].sum())),
        "duckdb": (*by_duckdb[:2], text(by_duckdb[2])),
    }


def upkeep(folder):
    """How many files were replaced by merged ones, how many of them are still there, and the last checkpoint."""
    log = pathlib.Path(folder, "_delta_log")
    actions = [json.loads(line) for entry in log.glob("*.json") for line in entry.read_text().splitlines()]
    replaced = [action["remove"]["path"] for action in actions if "remove" in action]
    there = sum(pathlib.Path(folder, path).exists() for path in replaced)
    last = log / "_last_checkpoint"
    return len(replaced), there, json.loads(last.read_text())["version"] if last.exists() else None


def listed(control, venue, symbol, first, last):
    """The venue's trades from one time to another, both included."""
    first_us, last_us = (round(at.timestamp() * 10**6) for at in (first, last))
    # Some venues publish milliseconds.
    query = f"venue={venue}&symbol={symbol}&from_us={first_us}&to_us={last_us + 1000}"
    rows = json.load(urllib.request.urlopen(f"http://{control}/trades?{query}", timeout=10))
    return [(text(row["id"]), text(row["price"]), text(row["quantity"])) for row in rows]


def quoted(quotes, trades):
    """What is wrong with prices: one a second, bid below ask, and trades of that second were made about there."""
    wrong, names = [], ["venue", "symbol", "second"]
    quotes = quotes.with_columns(second=polars.col("time").dt.truncate("1s"))
    if (quotes["time"] != quotes["second"]).any() or quotes.select(names).is_duplicated().any():
        wrong.append("quotes are not one a second")
    if (quotes["bid"] >= quotes["ask"]).any():
        wrong.append("a bid is not below its ask")
    trades = trades.with_columns(second=polars.col("time").dt.truncate("1s"))
    both = quotes.join(trades, on=names).select(polars.col("bid", "ask", "price").cast(polars.Float64))
    off = both.select((polars.col("price") / (polars.col("bid") + polars.col("ask")) * 2 - 1).abs().max()).item()
    print(f"{quotes.height} quotes, {both.height} trades in the same seconds at most {off:.4%} off")
    if both.height == 0 or off > 0.005:
        wrong.append(f"trades are {off:.4%} off the prices of their second")
    return wrong


def summed(region, minutes, longer):
    """Where longer candles are not the sum of the minutes that the other table had with them."""
    last = next(iter(deltalake.DeltaTable(longer).history(1)))
    before = [it["version"] for it in deltalake.DeltaTable(minutes).history() if it["timestamp"] <= last["timestamp"]]

    def counting(folder, version, *names):
        names = ["venue", "symbol", "time", *names]
        return polars.read_delta(folder, version=version).sort("revision").unique(names, keep="last").sort("time")

    minutes, wrong, count = counting(minutes, max(before)), [], 0
    for (interval,), ours in counting(longer, last["version"], "interval").group_by("interval"):
        sums = minutes.with_columns(polars.col("time").dt.truncate(interval)).group_by("venue", "symbol", "time").agg(
            polars.col("open").first(), polars.col("high").max(), polars.col("low").min(), polars.col("close").last(),
            polars.col("volume", "quote_volume", "trades").sum(), whole=polars.col("complete").all(),
        )
        both = ours.join(sums, on=["venue", "symbol", "time"], how="left", suffix="_sum")
        same = polars.all_horizontal([polars.col(name).eq_missing(polars.col(f"{name}_sum")) for name in CANDLE])
        differ = both.filter(~same | (polars.col("complete") & ~polars.col("whole")))
        count += both.height
        wrong += [f"{region}: {interval} candle {row}" for row in differ.rows(named=True)]
    print(f"{region}: {count} longer candles beside {minutes.height} minutes")
    return wrong


def text(number):
    """A number without the zeros that its column's scale adds."""
    return format(Decimal(str(number)).normalize(), "f")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], float(sys.argv[2])))
