"""The products. As a program it is the release command, which a shop with a database would use for its migrations."""

# Prices in cents.
PRODUCTS = {"Kettle": 2900, "Poker": 1500, "Bellows": 2200}

if __name__ == "__main__":
    for name, cents in PRODUCTS.items():
        if cents <= 0:
            raise SystemExit(f"the price of {name} is {cents}, expected more than 0")
    print(f"the catalog has {len(PRODUCTS)} products")
